//! Subscriptions that only other replicas know.
//!
//! Java clients before 5.2 reconnect without a heartbeat. A replica that was restarted or cut off would reject their pulls for up
//! to 30 s, so it uses the subscriptions that they sent to the other replicas.

use std::collections::HashMap;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use quorate_base::env::lock;
use quorate_base::model::Group;
use quorate_protocol::remoting::Client;
use tokio::time::Instant;

use crate::clients::registry::{Clients, ConsumerGroup};
use crate::clients::relay;
use crate::context::Context;

/// How long a result is reused, including a negative one.
const CACHE_TIME: Duration = Duration::from_secs(2);

type Cache = HashMap<Group, (Instant, Option<Arc<ConsumerGroup>>)>;

#[derive(Debug)]
pub(crate) struct PeerSubscriptions {
    replicas: Client,
    cache: Mutex<Cache>,
}

impl PeerSubscriptions {
    pub(crate) fn new(replicas: Client) -> Self {
        Self { replicas, cache: Mutex::default() }
    }

    /// Returns a group that has no member here, as another replica knows it. The result has no members.
    pub(crate) async fn get(
        &self,
        context: &Context,
        clients: &Clients,
        group: &Group,
    ) -> Option<Arc<ConsumerGroup>> {
        if !context.replication.may_lack_clients() {
            self.lock().clear();
            return None;
        }
        if let Some((_, known)) = self.lock().get(group).filter(|(at, _)| at.elapsed() < CACHE_TIME) {
            return known.clone();
        }
        let found = relay::group_at_replicas(context, &self.replicas, group).await;
        let found = found.map(|found| Arc::new(clients.without_members(found)));
        let mut cache = self.lock();
        cache.retain(|_, (at, _)| at.elapsed() < CACHE_TIME);
        cache.insert(group.clone(), (Instant::now(), found.clone()));
        found
    }

    fn lock(&self) -> MutexGuard<'_, Cache> {
        lock(&self.cache)
    }
}
