//! The feature level and the incarnation of a Raft group.

use std::sync::{Mutex, MutexGuard};

use quorate_base::env::lock;
use quorate_base::model::FeatureLevel;
use serde::{Deserialize, Serialize};

/// The stored form. Absent from the images of a group at level 1.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct SavedFeatures {
    pub(super) level: u32,
    pub(super) incarnation: Option<String>,
}

#[derive(Debug)]
pub(super) struct Features(Mutex<SavedFeatures>);

impl Features {
    /// Returns the state outside a group: no other replica has to read what this broker writes.
    pub(super) fn standalone() -> Self {
        Self(Mutex::new(SavedFeatures { level: FeatureLevel::HIGHEST.0, incarnation: None }))
    }

    pub(super) fn level(&self) -> FeatureLevel {
        FeatureLevel(self.lock().level)
    }

    pub(super) fn incarnation(&self) -> Option<String> {
        self.lock().incarnation.clone()
    }

    pub(super) fn has_incarnation(&self, incarnation: Option<&str>) -> bool {
        self.lock().incarnation.as_deref() == incarnation
    }

    /// The level never goes down, and the first incarnation stays.
    pub(super) fn raise(&self, level: u32, incarnation: &str) {
        let mut features = self.lock();
        features.level = features.level.max(level);
        features.incarnation.get_or_insert_with(|| incarnation.to_owned());
    }

    pub(super) fn refound(&self, incarnation: &str) {
        let mut features = self.lock();
        features.level = features.level.max(FeatureLevel::V3.0);
        features.incarnation = Some(incarnation.to_owned());
    }

    pub(super) fn snapshot(&self) -> Option<SavedFeatures> {
        Some(self.lock().clone()).filter(|features| features.level > FeatureLevel::V1.0)
    }

    pub(super) fn replace(&self, saved: Option<SavedFeatures>) {
        *self.lock() = saved.unwrap_or(SavedFeatures { level: FeatureLevel::V1.0, incarnation: None });
    }

    fn lock(&self) -> MutexGuard<'_, SavedFeatures> {
        lock(&self.0)
    }
}
