//! The memory budget of the process, divided into pools.
//!
//! Each pool has a fixed part of the budget and never borrows, so a full pool cannot starve the work that would empty it. The
//! configuration keys are caps within a pool. The state is global, because all servers of a process share its memory.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, LazyLock};

use super::limits::Limit;
use crate::env::{data_limit, memory_bytes};

/// `RLIMIT_DATA` also counts thread stacks and the addresses of freed memory, so only half of it is usable.
static BUDGET: LazyLock<usize> = LazyLock::new(|| {
    let bytes = memory_bytes().min(data_limit().map_or(u64::MAX, |limit| limit / 2));
    usize::try_from(bytes).unwrap_or(usize::MAX)
});
static BROKERS: AtomicUsize = AtomicUsize::new(0);
static USED: [Counter; Pool::ALL.len()] = [const { Counter(AtomicUsize::new(0)) }; Pool::ALL.len()];

/// Has its own cache line.
#[repr(align(64))]
struct Counter(AtomicUsize);

/// Declares that the process runs at least `count` brokers. Call it before the first one starts.
pub fn expect_brokers(count: usize) {
    BROKERS.fetch_max(count, Ordering::Relaxed);
}

/// Returns the number of brokers in this process, or 1 if it has none.
pub fn brokers() -> usize {
    BROKERS.load(Ordering::Relaxed).max(1)
}

/// Returns one broker's part of the whole budget.
pub(super) fn budget_per_broker() -> usize {
    *BUDGET / brokers()
}

/// One use of memory.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Pool {
    /// Read buffers, requests in flight and unsent responses.
    Connections,
    /// Large requests.
    Input,
    /// The input of connections that have not authenticated.
    Unauthenticated,
    HeldRequests,
    ClientState,
    /// Requests that wait for a leader.
    Forwarding,
    /// Stored records that requests copy, and the records of batches with many messages.
    Copies,
    AppendQueues,
    /// Raft entries that are not applied, or not acknowledged by a follower.
    Replication,
    Tier,
}

impl Pool {
    pub const ALL: [Self; 10] = [
        Self::Connections,
        Self::Input,
        Self::Unauthenticated,
        Self::HeldRequests,
        Self::ClientState,
        Self::Forwarding,
        Self::Copies,
        Self::AppendQueues,
        Self::Replication,
        Self::Tier,
    ];

    /// Returns the name, the subject of an error, and the percentage in a process with brokers.
    #[inline]
    fn row(self) -> (&'static str, &'static str, usize) {
        macro_rules! row {
            ($name:literal, $percent:literal) => {
                ($name, concat!("the use of the memory pool ", $name, " in bytes"), $percent)
            };
        }
        match self {
            Self::Connections => row!("connections", 14),
            Self::Input => row!("input", 7),
            Self::Unauthenticated => row!("unauthenticated", 3),
            Self::HeldRequests => row!("held_requests", 9),
            Self::ClientState => row!("client_state", 4),
            Self::Forwarding => row!("forwarding", 4),
            Self::Copies => row!("copies", 2),
            Self::AppendQueues => row!("append_queues", 4),
            Self::Replication => row!("replication", 7),
            Self::Tier => row!("tier", 6),
        }
    }

    pub fn name(self) -> &'static str {
        self.row().0
    }

    #[inline]
    pub fn size(self) -> usize {
        // A name server or a gateway uses only three pools.
        let percent = match (self, BROKERS.load(Ordering::Relaxed)) {
            (Self::Connections, 0) => 25,
            (Self::Input, 0) => 40,
            (Self::Unauthenticated, 0) => 10,
            _ => self.row().2,
        };
        *BUDGET / 100 * percent
    }

    /// Returns one broker's part of a pool that is divided in advance, so that a stalled group cannot block another.
    pub fn per_broker(self) -> usize {
        self.size() / brokers()
    }

    pub fn limit(self) -> Limit {
        Limit::of_memory(self.row().1, self.size())
    }

    #[inline]
    pub fn used(self) -> usize {
        self.counter().load(Ordering::Relaxed)
    }

    /// Counts bytes without a check.
    pub fn charge(self, bytes: usize) -> Charge {
        Charge::new(Account { pool: Some(self), own: None }, bytes)
    }

    /// Returns an account that also knows the sum of its own charges.
    pub fn account(self) -> Account {
        Account { pool: Some(self), own: Some(Arc::default()) }
    }

    #[inline]
    pub(super) fn counter(self) -> &'static AtomicUsize {
        &USED[self as usize].0
    }
}

/// What one owner has of a pool. The default counts nothing.
#[derive(Debug, Clone, Default)]
pub struct Account {
    pool: Option<Pool>,
    own: Option<Arc<AtomicUsize>>,
}

impl Account {
    /// Counts bytes without a check.
    pub fn charge(&self, bytes: usize) -> Charge {
        Charge::new(self.clone(), bytes)
    }

    #[inline]
    pub fn bytes(&self) -> usize {
        self.own.as_ref().map_or(0, |own| own.load(Ordering::Relaxed))
    }
}

/// Bytes that count in a pool until this is dropped.
#[derive(Debug, Default)]
pub struct Charge {
    account: Account,
    bytes: usize,
}

impl Charge {
    fn new(account: Account, bytes: usize) -> Self {
        let mut charge = Self { account, bytes: 0 };
        charge.set(bytes);
        charge
    }

    #[inline]
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    pub fn grow(&mut self, bytes: usize) {
        self.set(self.bytes + bytes);
    }

    pub fn shrink(&mut self, bytes: usize) {
        self.set(self.bytes - bytes);
    }

    pub fn set(&mut self, bytes: usize) {
        // Atomic additions wrap too.
        let difference = bytes.wrapping_sub(std::mem::replace(&mut self.bytes, bytes));
        if difference != 0 {
            let counters = [self.account.own.as_deref(), self.account.pool.map(Pool::counter)];
            for counter in counters.into_iter().flatten() {
                counter.fetch_add(difference, Ordering::Relaxed);
            }
        }
    }
}

impl Drop for Charge {
    fn drop(&mut self) {
        self.set(0);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_pools_leave_memory_for_the_tables_and_the_allocator() {
        assert_eq!(Pool::ALL.map(|pool| pool.row().2).iter().sum::<usize>(), 60);
    }

    #[test]
    fn a_charge_counts_in_its_account_and_its_pool_until_it_is_dropped() {
        let account = Pool::Tier.account();
        let (mut own, other) = (account.charge(10), Pool::Tier.charge(5));
        own.shrink(3);
        assert_eq!((account.bytes(), Pool::Tier.used()), (7, 12));
        drop((own, other));
        assert_eq!((account.bytes(), Pool::Tier.used()), (0, 0));
    }
}
