//! Bounds the memory of buffered frames, and shares it fairly.
//!
//! Each connection has a small allowance of its own, so one slow peer cannot stop the others. Anything beyond it comes from a pool:
//!
//! - Connections that wait for the pool are served in their order of arrival.
//! - A connection takes at most about half of the pool. A frame that is larger than half takes nothing from it, and waits for the one
//!   slot that the pool has for such frames.
//! - A share, which is a broker group or a gRPC connection, leaves as much of the pool free as it holds.
//! - A connection that makes no progress gives its memory up when another one waits. Brokers apply the same rule to their input.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use quorate_base::env::lock;
use quorate_protocol::remoting::budget::YIELD_AFTER;
use tokio::time::Instant;

/// A client is not read while its pending requests take more memory.
pub(super) const REQUEST_BYTES_MAX: usize = 8 << 20;
/// Bytes that an account may hold without the pool.
const ALLOWANCE_BYTES: usize = 256 << 10;
/// How often [`Account::wait_for`] tries again. Polling keeps wake-ups out of the release of every frame.
const RETRY_INTERVAL: Duration = Duration::from_millis(5);
/// An account that has not tried again for this long loses its place in the queue.
const PLACE_EXPIRY: Duration = Duration::from_millis(200);
/// How often a connection that makes no progress calls [`Account::must_yield`].
pub(super) const YIELD_CHECK_INTERVAL: Duration = Duration::from_millis(100);

/// Memory that all connections share.
#[derive(Debug)]
pub(super) struct Pool {
    bytes_max: usize,
    state: Mutex<State>,
    /// Numbers shares, connections and places.
    sequence: AtomicU64,
}

#[derive(Debug, Default)]
struct State {
    used: usize,
    /// The size of the frame in the slot for oversized ones, or 0.
    oversized: usize,
    /// What each share holds.
    shares: BTreeMap<u64, usize>,
    /// By place.
    queue: BTreeMap<u64, Waiter>,
}

#[derive(Debug)]
struct Waiter {
    share: u64,
    connection: u64,
    bytes: usize,
    /// Whether it waits for its own share to shrink. Other shares may then pass it.
    is_capped: bool,
    expires: Instant,
}

/// The connections that one fault can stall together.
#[derive(Debug)]
pub(super) struct Share {
    pool: Arc<Pool>,
    id: u64,
}

/// The memory of the frames that were read from one connection.
#[derive(Debug)]
pub(super) struct Account {
    share: Arc<Share>,
    connection: u64,
    bytes_max: usize,
    allowance: usize,
    /// The used part of the allowance.
    own: AtomicUsize,
    pooled: AtomicUsize,
    /// Its latest place in the queue.
    place: AtomicU64,
}

/// The memory of one frame, released on drop.
#[derive(Debug)]
pub(super) struct Charge {
    account: Arc<Account>,
    bytes: usize,
    is_pooled: bool,
}

impl Pool {
    pub(super) fn new(bytes_max: usize) -> Arc<Self> {
        Arc::new(Self { bytes_max, state: Mutex::default(), sequence: AtomicU64::new(1) })
    }

    pub(super) fn share(self: &Arc<Self>) -> Arc<Share> {
        let id = self.next();
        lock(&self.state).shares.insert(id, 0);
        Arc::new(Share { pool: Arc::clone(self), id })
    }

    pub(super) fn used(&self) -> usize {
        let state = lock(&self.state);
        state.used + state.oversized
    }

    /// Returns the most that one connection may take.
    fn half(&self) -> usize {
        self.bytes_max / 2
    }

    /// A share or account that holds no more than this is not capped. Long polls may keep it from ever being empty.
    fn little(&self) -> usize {
        self.bytes_max / 16
    }

    fn next(&self) -> u64 {
        self.sequence.fetch_add(1, Ordering::Relaxed)
    }

    /// Takes memory for an account, or gives it a place in the queue.
    fn take(&self, account: &Account, bytes: usize) -> bool {
        let (mut state, now, share) = (lock(&self.state), Instant::now(), account.share.id);
        while state.queue.first_key_value().is_some_and(|(_, waiter)| now >= waiter.expires) {
            state.queue.pop_first();
        }
        let place = account.place.load(Ordering::Relaxed);
        let place = if state.queue.remove(&place).is_some() { place } else { self.next() };
        let is_oversized = bytes > self.half();
        let mut earlier = state
            .queue
            .range(..place)
            .map(|(_, waiter)| waiter)
            .filter(|waiter| now < waiter.expires && (waiter.bytes > self.half()) == is_oversized);
        let (must_wait, is_capped) = match is_oversized {
            true => (state.oversized > 0 || earlier.next().is_some(), false),
            false => self.lacks_room(&state, share, bytes, earlier),
        };
        if must_wait {
            let (connection, expires) = (account.connection, now + PLACE_EXPIRY);
            state.queue.insert(place, Waiter { share, connection, bytes, is_capped, expires });
            account.place.store(place, Ordering::Relaxed);
            return false;
        }
        if is_oversized {
            state.oversized = bytes;
        } else {
            state.used += bytes;
            state.shares.entry(share).and_modify(|held| *held += bytes);
        }
        true
    }

    /// Returns whether a frame must wait, and whether the size of its share is the reason. The `earlier` waiters count as if they had
    /// their memory.
    fn lacks_room<'a>(
        &self,
        state: &State,
        share: u64,
        bytes: usize,
        earlier: impl Iterator<Item = &'a Waiter>,
    ) -> (bool, bool) {
        let (mut used, mut held) = (state.used, state.shares[&share]);
        for waiter in earlier {
            if used > self.bytes_max {
                break;
            }
            if waiter.share == share {
                held += waiter.bytes;
            }
            if waiter.share == share || !waiter.is_capped {
                used += waiter.bytes;
            }
        }
        let free = self.bytes_max.saturating_sub(used);
        let is_capped = state.shares.len() > 1 && held > self.little() && held + bytes > free;
        (is_capped || bytes > free, is_capped)
    }
}

impl Share {
    /// Returns the account of a new connection.
    pub(super) fn account(self: &Arc<Self>, bytes_max: usize) -> Arc<Account> {
        self.account_with_allowance(bytes_max, ALLOWANCE_BYTES)
    }

    /// Like [`Share::account`], for a connection that may hold `allowance` bytes without the pool.
    pub(super) fn account_with_allowance(
        self: &Arc<Self>,
        bytes_max: usize,
        allowance: usize,
    ) -> Arc<Account> {
        Account::new(Arc::clone(self), self.pool.next(), bytes_max, allowance)
    }
}

impl Drop for Share {
    fn drop(&mut self) {
        lock(&self.pool.state).shares.remove(&self.id);
    }
}

impl Account {
    fn new(share: Arc<Share>, connection: u64, bytes_max: usize, allowance: usize) -> Arc<Self> {
        let (own, pooled, place) = Default::default();
        Arc::new(Self { share, connection, bytes_max, allowance, own, pooled, place })
    }

    /// Returns another account of the same connection, with the same limit.
    pub(super) fn sibling(&self) -> Arc<Self> {
        Self::new(Arc::clone(&self.share), self.connection, self.bytes_max, self.allowance)
    }

    /// Returns `None` if the frame must wait. An account below its limit admits a frame of any size.
    pub(super) fn charge(self: &Arc<Self>, bytes: usize) -> Option<Charge> {
        let (own, pooled) = (self.own.load(Ordering::Relaxed), self.pooled.load(Ordering::Relaxed));
        let (pool, is_pooled) = (&self.share.pool, own + bytes > self.allowance);
        let exceeds_half = bytes <= pool.half() && pooled > pool.little() && pooled + bytes > pool.half();
        if own + pooled >= self.bytes_max || (is_pooled && (exceeds_half || !pool.take(self, bytes))) {
            return None;
        }
        self.counter(is_pooled).fetch_add(bytes, Ordering::Relaxed);
        Some(Charge { account: Arc::clone(self), bytes, is_pooled })
    }

    fn counter(&self, is_pooled: bool) -> &AtomicUsize {
        if is_pooled { &self.pooled } else { &self.own }
    }

    /// Like [`Account::charge`], and waits until the memory is available.
    pub(super) async fn wait_for(self: &Arc<Self>, bytes: usize) -> Charge {
        loop {
            match self.charge(bytes) {
                Some(charge) => return charge,
                None => tokio::time::sleep(RETRY_INTERVAL).await,
            }
        }
    }

    pub(super) fn uses_pool(&self) -> bool {
        self.pooled.load(Ordering::Relaxed) > 0
    }

    /// Returns whether a connection that has made no progress since `stalled` must close, because another one needs its memory.
    pub(super) fn must_yield(&self, stalled: Instant, now: Instant) -> bool {
        let is_other = |waiter: &Waiter| waiter.connection != self.connection && now < waiter.expires;
        now >= stalled + YIELD_AFTER
            && self.uses_pool()
            && lock(&self.share.pool.state).queue.values().any(is_other)
    }
}

impl Charge {
    /// Returns the same bytes, which keep the charge until their last clone is dropped.
    pub(super) fn attach(self, bytes: Bytes) -> Bytes {
        with_guard(bytes, self)
    }
}

impl Drop for Charge {
    fn drop(&mut self) {
        self.account.counter(self.is_pooled).fetch_sub(self.bytes, Ordering::Relaxed);
        if self.is_pooled {
            let share = &self.account.share;
            let mut state = lock(&share.pool.state);
            if self.bytes > share.pool.half() {
                state.oversized = 0;
            } else {
                state.used -= self.bytes;
                state.shares.entry(share.id).and_modify(|held| *held -= self.bytes);
            }
        }
    }
}

/// Returns the same bytes, which keep `guard` until their last clone is dropped.
pub(super) fn with_guard(bytes: Bytes, guard: impl Send + 'static) -> Bytes {
    struct Guarded<T> {
        bytes: Bytes,
        _guard: T,
    }
    impl<T> AsRef<[u8]> for Guarded<T> {
        fn as_ref(&self) -> &[u8] {
            &self.bytes
        }
    }
    Bytes::from_owner(Guarded { bytes, _guard: guard })
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: usize = 1 << 20;

    #[tokio::test(start_paused = true)]
    async fn a_full_pool_delays_large_frames_in_their_order_but_not_small_ones() {
        let share = Pool::new(2 * MIB).share();
        let (first, second) = (share.account(8 * MIB), share.account(8 * MIB));
        let large = first.charge(3 * MIB).expect("the free slot admits any frame");
        assert!(second.charge(2 * MIB).is_none());
        assert!(first.charge(1000).is_some() && second.charge(1000).is_some());
        drop(large);
        assert!(first.charge(2 * MIB).is_none(), "the other connection has waited longer");
        assert!(second.charge(2 * MIB).is_some());
        tokio::time::advance(PLACE_EXPIRY).await;
        assert!(second.charge(2 * MIB).is_some(), "a connection that no longer waits has no place");
    }

    #[tokio::test(start_paused = true)]
    async fn stalled_groups_leave_memory_for_the_others() {
        let pool = Pool::new(16 * MIB);
        let shares = [pool.share(), pool.share(), pool.share()];
        let fill = |share: &Arc<Share>| -> Vec<_> {
            (0..20).filter_map(|_| share.account(8 * MIB).charge(MIB)).collect()
        };
        assert_eq!(shares.each_ref().map(fill).map(|charges| charges.len()), [8, 4, 2]);
        assert_eq!(fill(&Pool::new(16 * MIB).share()).len(), 16, "a single group has the whole pool");
    }

    #[tokio::test(start_paused = true)]
    async fn only_a_stalled_holder_yields_and_only_to_another_connection() {
        let share = Pool::new(MIB).share();
        let (holder, other, now) = (share.account(8 * MIB), share.account(8 * MIB), Instant::now());
        let _held = holder.charge(MIB).unwrap();
        assert!(holder.sibling().charge(MIB).is_none());
        assert!(!holder.must_yield(now - YIELD_AFTER, now));
        assert!(other.charge(MIB).is_none());
        assert!(holder.must_yield(now - YIELD_AFTER, now));
        assert!(!holder.must_yield(now, now) && !other.must_yield(now - YIELD_AFTER, now));
    }

    #[tokio::test(start_paused = true)]
    async fn one_connection_leaves_half_of_the_pool_whatever_its_frames() {
        let share = Pool::new(8 * MIB).share();
        let (greedy, other) = (share.account(usize::MAX), share.account(usize::MAX));
        let held: Vec<_> =
            [MIB; 8].into_iter().chain([64 * MIB; 2]).filter_map(|bytes| greedy.charge(bytes)).collect();
        assert_eq!(held.len(), 5);
        assert!(other.charge(4 * MIB).is_some());
    }

    #[test]
    fn an_account_stops_at_its_limit() {
        let account = Pool::new(64 * MIB).share().account(MIB);
        let held = account.charge(MIB).unwrap();
        assert!(account.charge(1).is_none());
        drop(held);
        assert!(account.charge(1).is_some());
    }
}
