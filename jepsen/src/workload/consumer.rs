//! A consumer that catches up on a backlog of the `log` workload, as a stock consumer does.
//!
//! The readers of that workload stay at the end of the queues and never move past an offset. This consumer reads older messages,
//! subscribes by tag, and continues at whatever offset the broker returns, so it exposes messages that a broker skips.

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Result, bail};
use tokio::time::{Instant, sleep};

use super::log;
use crate::client::{Caller, PullResponse};
use crate::cluster::Cluster;
use crate::model::contract::DAMAGED;
use crate::model::history::{Histories, Kind, Value, Workload};

/// How long a queue may be unreadable. It covers a repair, and other faults that take down a majority meanwhile.
const BLOCKED_LIMIT: Duration = Duration::from_secs(60);
const PULL_TIMEOUT: Duration = Duration::from_secs(5);
const RETRY_PAUSE: Duration = Duration::from_millis(100);
/// The pause between the pulls of a consumer that lags.
const LAG_PACE: Duration = Duration::from_millis(500);
/// SERVICE_NOT_AVAILABLE, the response to a read of the tier that failed.
pub(crate) const RETRYABLE: i32 = 14;
/// PULL_OFFSET_MOVED.
const MOVED: i32 = 21;

/// Consumes at least `offsets` of a queue from `node` and records each response in the history.
///
/// Returns whether every message arrived intact, or an error if the consumer is blocked.
pub(crate) async fn catch_up(
    cluster: &Cluster,
    histories: &Histories,
    node: usize,
    queue: u32,
    offsets: Range<u64>,
) -> Result<bool> {
    let (caller, subscription) = (Caller::new(), log::TAGS.join("||"));
    let mut process = histories.process(Workload::Log);
    let deadline = Instant::now() + BLOCKED_LIMIT;
    let (mut from, mut asked, mut is_intact) = (offsets.start, node, true);
    while from < offsets.end {
        let address = cluster.layout.broker_address(asked);
        let pulled = caller.consume(&address, (log::TOPIC, queue), &subscription, from, PULL_TIMEOUT).await;
        let pulled = pulled.and_then(|response| {
            let (messages, next) = response.progress()?;
            Ok((Vec::from_iter(messages.iter().map(log::polled)), next))
        });
        let reason = match pulled {
            Ok((messages, next)) if next > from => {
                is_intact &= messages.iter().map(|message| message.offset).eq(from..next)
                    && messages.iter().all(|message| message.id != DAMAGED);
                let node = u32::try_from(asked).ok();
                process.invoke("consume", Value::None, node);
                process.end(Kind::Ok, "consume", Value::Consumed { queue, from, next, messages }, node);
                from = next;
                continue;
            }
            Ok(_) => {
                // A follower redirects a consumer to the leader for offsets that it does not have.
                asked = cluster.group.leader_now().await.unwrap_or(node);
                "no message".to_owned()
            }
            Err(error) => {
                asked = node;
                format!("{error:#}")
            }
        };
        if Instant::now() >= deadline {
            bail!("a consumer was blocked for {BLOCKED_LIMIT:?} at queue {queue} offset {from}: {reason}");
        }
        sleep(RETRY_PAUSE).await;
    }
    Ok(is_intact)
}

/// Reads messages that are only in the tier from one replica, until it is aborted. It alternates at random between the newest
/// of them and older ones.
pub(crate) async fn lag(cluster: Arc<Cluster>, histories: Arc<Histories>, node: usize) {
    let caller = Caller::new();
    // By queue, the highest offset that is known to be only in the tier.
    let mut tiered = [0; log::QUEUES as usize];
    for queue in (0..log::QUEUES).cycle() {
        let newest = &mut tiered[queue as usize];
        let from = if fastrand::bool() { *newest } else { fastrand::u64(..=*newest) };
        let response = read_tiered(&caller, &cluster, &histories, node, (queue, from)).await;
        let (messages, start) =
            (response.and_then(|response| response.messages), cluster.layout.local_start());
        let offsets = messages.iter().flatten().filter(|message| message.position < start);
        *newest = offsets.map(|message| message.offset).fold(*newest, u64::max);
        sleep(LAG_PACE).await;
    }
}

/// Pulls once at an existing offset, in a run whose tier retains every message, and records the response in the history.
pub(crate) async fn read_tiered(
    caller: &Caller,
    cluster: &Cluster,
    histories: &Histories,
    node: usize,
    (queue, from): (u32, u64),
) -> Option<PullResponse> {
    let (address, subscription) = (cluster.layout.broker_address(node), log::TAGS.join("||"));
    let response =
        caller.consume(&address, (log::TOPIC, queue), &subscription, from, PULL_TIMEOUT).await.ok()?;
    let (mut process, node) = (histories.process(Workload::Log), u32::try_from(node).ok());
    let mut record = |kind, f, value| {
        process.invoke(f, Value::None, node);
        process.end(kind, f, value, node);
    };
    let text = |what: String| Value::Text(format!("queue {queue} offset {from}: {what}"));
    let (code, min) = (response.code, response.min.unwrap_or(0));
    if code == MOVED || min > 0 {
        record(Kind::Fail, "moved", text(format!("code {code}, minimum offset {min}")));
    }
    if response.messages.is_none() {
        record(Kind::Fail, "malformed", text("the response has a malformed message".to_owned()));
    }
    match response.progress() {
        Ok((messages, next)) => {
            let messages = messages.iter().map(log::polled).collect();
            record(Kind::Ok, "consume", Value::Consumed { queue, from, next, messages });
        }
        Err(error) => record(Kind::Fail, "consume", text(format!("{error:#}"))),
    }
    Some(response)
}
