//! The quotas of users, topics and consumer groups.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, RwLock};

use quorate_base::env::{read_lock, write_lock};
use quorate_base::model::quota::{Kind, Quota, QuotaChange, Rates, Setting};
use serde::{Deserialize, Serialize};

use super::dirty::Dirty;

/// quotas.json, and the same member of an image.
#[derive(Debug, Default, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct QuotaTable {
    users: BTreeMap<String, Rates>,
    topics: BTreeMap<String, Rates>,
    groups: BTreeMap<String, Rates>,
}

impl QuotaTable {
    pub fn get(&self, kind: Kind, name: &str) -> Option<&Rates> {
        self.of(kind).get(name)
    }

    pub fn len(&self) -> usize {
        self.users.len() + self.topics.len() + self.groups.len()
    }

    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    pub fn all(&self) -> Vec<Quota> {
        let of_kind = |kind| {
            self.of(kind).iter().map(move |(name, rates)| Quota {
                kind,
                name: name.clone(),
                rates: rates.clone(),
            })
        };
        [Kind::User, Kind::Topic, Kind::Group].into_iter().flat_map(of_kind).collect()
    }

    fn of(&self, kind: Kind) -> &BTreeMap<String, Rates> {
        match kind {
            Kind::User => &self.users,
            Kind::Topic => &self.topics,
            Kind::Group => &self.groups,
        }
    }

    fn apply(&mut self, change: &QuotaChange) {
        let quotas = match change.kind {
            Kind::User => &mut self.users,
            Kind::Topic => &mut self.topics,
            Kind::Group => &mut self.groups,
        };
        let rates = quotas.entry(change.name.clone()).or_default();
        for (measure, setting) in &change.rates {
            match setting {
                Setting::Rate(rate) => rates.insert(*measure, *rate),
                Setting::Default => rates.remove(measure),
            };
        }
        if rates.is_empty() {
            quotas.remove(&change.name);
        }
    }
}

#[derive(Debug)]
pub struct Quotas {
    table: RwLock<Arc<QuotaTable>>,
    /// Lets requests skip the lock.
    is_empty: AtomicBool,
    dirty: Dirty,
}

impl Quotas {
    pub(super) fn new(table: QuotaTable) -> Self {
        Self {
            is_empty: table.is_empty().into(),
            table: RwLock::new(Arc::new(table)),
            dirty: Dirty::default(),
        }
    }

    pub fn is_empty(&self) -> bool {
        self.is_empty.load(Ordering::Relaxed)
    }

    /// Returns the table at this moment.
    pub fn view(&self) -> Arc<QuotaTable> {
        Arc::clone(&read_lock(&self.table))
    }

    pub(super) fn apply(&self, change: &QuotaChange) {
        self.update(|table| table.apply(change));
    }

    pub(super) fn replace(&self, saved: QuotaTable) {
        // A group that has never had quotas gets no file.
        if *self.view() != saved {
            self.update(|table| *table = saved);
        }
    }

    pub(super) fn dirty(&self) -> &Dirty {
        &self.dirty
    }

    fn update(&self, change: impl FnOnce(&mut QuotaTable)) {
        let mut table = write_lock(&self.table);
        change(Arc::make_mut(&mut table));
        self.is_empty.store(table.is_empty(), Ordering::Relaxed);
        self.dirty.mark();
    }
}
