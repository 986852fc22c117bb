//! Remembers which quota has recently delayed the reads of a consumer group, to explain its lag.

use std::collections::HashMap;
use std::sync::Mutex;
use std::time::Duration;

use quorate_base::env::lock;
use quorate_base::model::{Group, Topic};
use tokio::time::Instant;

use super::bucket::Account;

const REMEMBERED: Duration = Duration::from_secs(10);

/// A group, a topic, and the quota that they exceed.
pub(crate) type Delayed = (Group, Topic, String);

#[derive(Debug, Default)]
pub(crate) struct Delays(Mutex<HashMap<(Group, Topic), (Account, Instant)>>);

impl Delays {
    pub(super) fn note(&self, source: &(Group, Topic), account: &Account) {
        lock(&self.0).insert(source.clone(), (account.clone(), Instant::now()));
    }

    pub(super) fn expire(&self) {
        lock(&self.0).retain(|_, (_, at)| at.elapsed() < REMEMBERED);
    }

    pub(crate) fn recent(&self) -> Vec<Delayed> {
        self.expire();
        let delays = lock(&self.0);
        let described = delays.iter().map(|((group, topic), ((bucket, limit), _))| {
            (group.clone(), topic.clone(), bucket.exceeded(*limit))
        });
        described.collect()
    }
}
