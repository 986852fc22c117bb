//! The latest request of each ordered POP attempt.
//!
//! A request that repeats an attempt ID takes over that attempt's delivery, which invalidates its receipt handles. The request
//! that it replaces can still be pending, and must not take the delivery back.

use std::collections::HashMap;
use std::sync::{Arc, Mutex};

use quorate_base::env::lock;
use quorate_base::model::{Group, Topic};
use quorate_protocol::remoting::header::PopMessageRequestHeader;

#[derive(Debug, Default, Clone)]
pub(super) struct Attempts(Arc<Mutex<Table>>);

#[derive(Debug, Default)]
struct Table {
    /// The number of each attempt's latest request, while that request is pending.
    latest: HashMap<Key, u64>,
    requests: u64,
}

#[derive(Debug, Clone, PartialEq, Eq, Hash)]
struct Key {
    group: Group,
    topic: Topic,
    queue_id: i32,
    attempt_id: String,
}

/// A pending request with an attempt ID.
#[derive(Debug)]
pub(super) struct Attempt {
    attempts: Attempts,
    key: Key,
    number: u64,
}

impl Attempts {
    /// Makes a request the latest of its attempt. Returns `None` unless it is ordered and has an attempt ID.
    pub(super) fn begin(&self, header: &PopMessageRequestHeader) -> Option<Attempt> {
        let key = Key {
            attempt_id: header.attempt_id.as_ref().filter(|_| header.order)?.clone(),
            group: header.consumer_group.clone(),
            topic: header.topic.clone(),
            queue_id: header.queue_id,
        };
        let table = &mut *lock(&self.0);
        table.requests += 1;
        table.latest.insert(key.clone(), table.requests);
        Some(Attempt { attempts: self.clone(), key, number: table.requests })
    }
}

impl Attempt {
    pub(super) fn id(&self) -> &str {
        &self.key.attempt_id
    }

    pub(super) fn is_latest(&self) -> bool {
        lock(&self.attempts.0).latest.get(&self.key) == Some(&self.number)
    }
}

impl Drop for Attempt {
    fn drop(&mut self) {
        let latest = &mut lock(&self.attempts.0).latest;
        if latest.get(&self.key) == Some(&self.number) {
            latest.remove(&self.key);
        }
    }
}
