//! Makes long retries visible while their caller still waits.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};

use quorate_base::env::lock;

/// The requests that have used up their brief retries, and are still being retried.
#[derive(Debug)]
pub struct Retries {
    announce: fn(&str),
    failures: AtomicU64,
    /// The last error of each request, by the number of its first failure.
    errors: Mutex<BTreeMap<u64, String>>,
}

impl Retries {
    /// `announce` receives the first error of each outage.
    pub fn new(announce: fn(&str)) -> Arc<Self> {
        Arc::new(Self { announce, failures: AtomicU64::new(0), errors: Mutex::default() })
    }

    /// Returns the error of the request that has been failing longest.
    pub(crate) fn error(&self) -> Option<String> {
        lock(&self.errors).values().next().cloned()
    }

    /// Returns the number of failed attempts so far.
    pub(crate) fn failures(&self) -> u64 {
        self.failures.load(Ordering::Relaxed)
    }

    pub(super) fn track(&self) -> Tracked<'_> {
        Tracked { retries: self, id: None }
    }
}

/// One request. Its error is reported until this is dropped.
pub(super) struct Tracked<'a> {
    retries: &'a Retries,
    id: Option<u64>,
}

impl Tracked<'_> {
    pub(super) fn failed(&mut self, error: &str) {
        let id = *self.id.get_or_insert(self.retries.failures.fetch_add(1, Ordering::Relaxed));
        let mut errors = lock(&self.retries.errors);
        let is_first = errors.is_empty();
        errors.insert(id, error.to_owned());
        drop(errors);
        if is_first {
            (self.retries.announce)(error);
        }
    }
}

impl Drop for Tracked<'_> {
    fn drop(&mut self) {
        if let Some(id) = self.id {
            lock(&self.retries.errors).remove(&id);
        }
    }
}
