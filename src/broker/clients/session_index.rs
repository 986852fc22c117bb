//! The gRPC sessions of each consumer group and of each producer topic, so that a lookup does not visit all sessions.

use std::collections::{HashMap, HashSet};

use quorate_base::model::{Group, Topic};

/// What a session takes part in.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(super) enum Role {
    Member(Group),
    Producer(Topic),
}

/// It only grows, so it may name sessions that have ended or changed. The expiry of sessions replaces it.
#[derive(Debug)]
pub(super) struct Index<K>(HashMap<Role, HashSet<K>>);

impl<K> Default for Index<K> {
    fn default() -> Self {
        Self(HashMap::new())
    }
}

impl<K: Clone + Eq + std::hash::Hash> Index<K> {
    pub(super) fn add(&mut self, key: &K, roles: impl Iterator<Item = Role>) {
        for role in roles {
            self.0.entry(role).or_default().insert(key.clone());
        }
    }

    pub(super) fn candidates(&self, role: &Role) -> Vec<K> {
        self.0.get(role).into_iter().flatten().cloned().collect()
    }
}
