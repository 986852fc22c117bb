//! Classic replication: slaves copy their master's log, over RocketMQ's HA protocol, so that either side may be Apache's broker.
//!
//! Sources: RocketMQ `DefaultHAConnection`, `DefaultHAClient`. All numbers are big-endian.
//!
//! | direction | bytes |
//! |---|---|
//! | slave to master | 8: the position that the slave has; the first one says from where on it wants the log |
//! | master to slave | 8: position, 4: length, then so many bytes of the log. A length of 0 is a heartbeat |
//!
//! The slave speaks first. What the master sends may end anywhere, but never crosses the border of a segment; the filler at its end is
//! sent like everything else. A first position of 0 is an empty slave, which gets the log from its first retained segment on; from
//! Apache's masters only the last one, so our slaves ask for the position that they want, and for 1 instead of 0: the byte in front of
//! it is the highest one of the first record's length, which is always 0.
//!
//! Nothing in the protocol tells a master from another one. So our slave asks for its own last record first, and compares: if it is the
//! same, all before it is, too. See `slave.rs`. To a master of ours it says so by the highest bit of its first position; others, which just go
//! on, get nothing if they have more than this master ever gave out.

mod acknowledged;
mod backlog;
mod master;
mod revoke;
mod slave;
#[cfg(test)]
mod tests;

use std::time::Duration;

pub use master::{Copied, SlaveGate, SlaveStatus, Slaves};
pub use slave::{CopyStatus, MasterLog, Slave};

/// Bytes in front of each piece of the log.
const HEADER_BYTES: usize = 12;
/// The bit of a slave's first report that says that it compares.
const COMPARES: u64 = 1 << 63;
/// Bytes of a slave's report.
const REPORT_BYTES: usize = 8;

/// How both sides talk.
#[derive(Debug, Clone, Copy)]
pub struct HaSettings {
    /// Longest silence of either side (`haSendHeartbeatInterval`).
    pub heartbeat: Duration,
    /// Silence after which the other side counts as gone (`haHousekeepingInterval`).
    pub housekeeping: Duration,
    /// Most bytes in one piece (`haTransferBatchSize`).
    pub batch_bytes: usize,
    /// Most bytes that a slave gets in a second (`maxHaTransferByteInSecond`), if that is limited (`haFlowControlEnable`).
    pub bytes_per_second: Option<u64>,
    /// A slave that is further behind, in bytes, is not in sync (`haMaxGapNotInSync`).
    pub gap_max: u64,
}

/// Counts bytes by the second.
#[derive(Debug, Default)]
struct Rate {
    second: i64,
    bytes: u64,
    last: u64,
}

impl Rate {
    /// Adds bytes; returns how many there were in this second.
    fn count(&mut self, second: i64, bytes: u64) -> u64 {
        if self.second != second {
            self.last = if self.second + 1 == second { self.bytes } else { 0 };
            (self.second, self.bytes) = (second, 0);
        }
        self.bytes += bytes;
        self.bytes
    }

    /// Returns how many there were in the second before.
    fn in_last(&mut self, second: i64) -> u64 {
        self.count(second, 0);
        self.last
    }
}
