//! Limits the open transactions, which the leader keeps in memory, and shares the limit among the topics.

use std::sync::LazyLock;

use quorate_base::env::heap_bytes;
use quorate_base::model::Topic;
use quorate_base::model::limits::{self, Limit};
use quorate_base::model::shares::Holder;
use quorate_replication::LeaderPermit;

use super::records;
use super::table::Table;
use super::tracker::{Transactions, committed_progress};
use crate::error::Error;

/// By default, one transaction per 2 KiB of memory. Each takes about an eighth of that.
static DEFAULT_MAX: LazyLock<usize> =
    LazyLock::new(|| usize::try_from(heap_bytes() >> 11).unwrap_or(usize::MAX));
/// The table is updated when this many half messages are missing from it, or a sixteenth of the limit.
const UNCOUNTED_MAX: usize = 1024;

impl Transactions {
    fn limit(&self) -> Limit {
        limits::OPEN_TRANSACTIONS.at(match self.context().config().open_transactions_max {
            0 => *DEFAULT_MAX,
            configured => configured,
        })
    }

    /// Rejects a half message if its topic has its share of the open transactions. The count lags behind the sends.
    pub(crate) fn check_share(&self, topic: &Topic) -> Result<(), Error> {
        let (permit, limit) = (self.context().replication.permit()?, self.limit());
        let has_share = |table: &mut Table| {
            // The lag lets one topic exceed the whole limit. That must not lock out those that have few.
            let holder = Holder::topic(topic.as_str());
            table.shares.held_by(holder) <= limit.max() / 256 || table.shares.check(holder, 1, limit).is_ok()
        };
        if self.with(permit, has_share) == Some(false) {
            return Err(Error::Unavailable(format!(
                "topic {topic} has reached its share of the {} open transactions that the broker allows; commit or \
                 roll back its transactions, or raise openTransactionsMax",
                limit.max()
            )));
        }
        Ok(())
    }

    /// Reads new half messages into the table if there are many. Otherwise only ends and checks would.
    pub(super) async fn recount(&self, permit: LeaderPermit) -> Result<(), Error> {
        let context = self.context();
        let Some(queue) = context.store().queues().get(&records::half_topic(), records::QUEUE) else {
            return Ok(());
        };
        let read = self.with(permit, |table| table.read()).unwrap_or_else(|| committed_progress(context));
        let uncounted = queue.max_offset().0.saturating_sub(read.halves.0);
        if uncounted > UNCOUNTED_MAX.min(self.limit().max() / 16) as u64 {
            self.catch_up(permit).await?;
        }
        Ok(())
    }
}
