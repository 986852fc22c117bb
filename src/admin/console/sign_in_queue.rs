//! Limits password guessing without letting it lock users out: sign-ins wait in turn, and one address has only two places.

use std::collections::HashMap;
use std::net::{IpAddr, Ipv6Addr};
use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;

use axum::http::StatusCode;
use quorate_base::env::lock;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::timeout;

use super::error::{Error, Result};

/// A failed sign-in takes half a second, so these allow 8 guesses per second, and 4 from one address.
const CONCURRENT_MAX: usize = 4;
const CONCURRENT_PER_SOURCE_MAX: usize = 2;
const WAIT_MAX: Duration = Duration::from_secs(20);

pub(super) struct SignInQueue {
    all: Arc<Semaphore>,
    by_source: Mutex<HashMap<IpAddr, Weak<Semaphore>>>,
}

/// The right to verify one password, until it is dropped.
pub(super) struct Turn {
    _permits: [OwnedSemaphorePermit; 2],
}

impl SignInQueue {
    pub(super) fn new() -> Self {
        Self { all: Arc::new(Semaphore::new(CONCURRENT_MAX)), by_source: Mutex::default() }
    }

    /// Waits for a turn. Fails with 429 if that takes too long.
    pub(super) async fn wait(&self, source: IpAddr) -> Result<Turn> {
        let own = self.places_of(source);
        let turn = async {
            let own = own.acquire_owned().await.ok()?;
            Some(Turn { _permits: [own, Arc::clone(&self.all).acquire_owned().await.ok()?] })
        };
        let too_many =
            || Error::new(StatusCode::TOO_MANY_REQUESTS, "too many sign-in attempts; retry shortly");
        timeout(WAIT_MAX, turn).await.ok().flatten().ok_or_else(too_many)
    }

    fn places_of(&self, source: IpAddr) -> Arc<Semaphore> {
        // One IPv6 host usually has a whole /64.
        let source = match source.to_canonical() {
            IpAddr::V6(ip) => Ipv6Addr::from_bits(ip.to_bits() >> 64 << 64).into(),
            ip @ IpAddr::V4(_) => ip,
        };
        let mut by_source = lock(&self.by_source);
        by_source.retain(|_, places| places.strong_count() > 0);
        by_source.get(&source).and_then(Weak::upgrade).unwrap_or_else(|| {
            let places = Arc::new(Semaphore::new(CONCURRENT_PER_SOURCE_MAX));
            by_source.insert(source, Arc::downgrade(&places));
            places
        })
    }
}
