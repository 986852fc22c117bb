//! Requests the internal state of a consumer.

use anyhow::Result;
use quorate_base::model::{Group, MessageQueue};
use quorate_client::request;
use quorate_protocol::remoting::body::{ProcessQueue, RunningInfo};
use quorate_protocol::remoting::header::GetConsumerRunningInfoRequestHeader;

use super::queue::describe;
use crate::client::{CALL_TIMEOUT, Session};

/// A queue whose cached messages were not consumed for this long is reported as blocked.
const BLOCKED_MS: i64 = 60_000;

/// Requests the state of a consumer through the broker at `address`.
pub(crate) async fn of(
    session: &Session,
    address: &str,
    group: &Group,
    client_id: &str,
    jstack: bool,
) -> Result<RunningInfo> {
    let header = GetConsumerRunningInfoRequestHeader {
        consumer_group: group.clone(),
        client_id: client_id.to_owned(),
        jstack_enable: jstack,
    };
    let request = request::get_consumer_running_info(&header).expecting();
    let timeout = if jstack { CALL_TIMEOUT * 3 } else { CALL_TIMEOUT };
    session.ask_within(address, request, timeout).await
}

/// Returns a line for each queue in which a push consumer makes no progress.
pub(crate) fn stalls(info: &RunningInfo, client_id: &str, now_ms: i64) -> Vec<String> {
    let is_orderly = info.is_orderly();
    let stall = |(queue, state): (&MessageQueue, &ProcessQueue)| {
        let idle_ms = now_ms.saturating_sub(state.last_consume_timestamp);
        let problem = if is_orderly && !state.locked {
            format!("can't lock for a while, {}ms", now_ms.saturating_sub(state.last_lock_timestamp))
        } else if is_orderly && state.droped && state.try_unlock_times > 0 {
            format!("unlock {} times, still failed", state.try_unlock_times)
        } else if !is_orderly && idle_ms > BLOCKED_MS && state.cached_msg_count > 0 {
            format!("can't consume for a while, maybe blocked, {idle_ms}ms")
        } else {
            return None;
        };
        Some(format!("{client_id} {} {problem}", describe(queue)))
    };
    info.mq_table.iter().filter(|_| info.is_push()).filter_map(stall).collect()
}
