//! Recalls a timer message. Source: RocketMQ `RecallMessageProcessor`.

use std::sync::Arc;
use std::time::Duration;

use quorate_base::env::spawn;
use quorate_base::message::{Message, Properties, Record, SysFlag, key};
use quorate_base::model::{QueueId, Topic};
use quorate_protocol::remoting::header::{RecallMessageRequestHeader, RecallMessageResponseHeader};
use quorate_store::Draft;

use super::recall_handle::Handle;
use super::schedule;
use super::state::queue_end;
use super::wheel::{Entry, Timer};
use crate::caller::Caller;
use crate::deferred::state::Deferred;
use crate::deferred::target::Target;
use crate::error::Error;

const TAG: &str = "_RECALL_TAG_";
const BODY: &[u8] = b"0";
/// How long [`is_recalled`] waits for the wheel to load the latest records, and how often it checks.
const LOAD_WAIT: Duration = Duration::from_secs(2);
const LOAD_INTERVAL: Duration = Duration::from_millis(10);

/// Returns whether a timer record that is not due yet is recalled.
pub(crate) async fn is_recalled(deferred: &Deferred, record: &Record<'_>) -> Result<bool, Error> {
    let Some(Entry::Message { due_ms, .. }) = Entry::of(record.properties()) else { return Ok(false) };
    let end = queue_end(&deferred.context);
    let loaded = async {
        while deferred.timers.wheel().loaded() < end {
            tokio::time::sleep(LOAD_INTERVAL).await;
        }
    };
    tokio::time::timeout(LOAD_WAIT, loaded)
        .await
        .map_err(|_| Error::Unavailable("the timer messages are not loaded yet; retry the send".into()))?;
    Ok(deferred
        .timers
        .wheel()
        .is_left_out(Timer { due_ms, offset: record.queue_offset }, record.properties()))
}

/// Appends the record that cancels a timer message. The returned future waits for its commit.
///
/// Like Apache RocketMQ, this does not check that the message exists.
pub(crate) async fn recall(
    deferred: &Arc<Deferred>,
    caller: &Caller,
    header: RecallMessageRequestHeader,
) -> Result<impl Future<Output = Result<RecallMessageResponseHeader, Error>> + use<>, Error> {
    let config = deferred.context.config();
    if !config.recall_message_enable {
        return Err(Error::NoPermission("recall failed, operation is forbidden".into()));
    }
    let now_ms = deferred.context.delivery_now_ms();
    if now_ms < config.start_accept_send_request_time_stamp {
        return Err(Error::Unavailable("recall failed, broker service not available".into()));
    }
    let topic = deferred.context.topic(&header.topic)?;
    let illegal = |reason: &str| Error::IllegalOperation(reason.into());
    let handle = Handle::parse(&header.recall_handle).ok_or_else(|| illegal("recall handle is invalid"))?;
    if handle.topic != topic.topic_name.as_str() {
        return Err(illegal("recall failed, topic not match"));
    }
    if handle.broker_name != config.broker_name {
        return Err(illegal("recall failed, broker service not available"));
    }
    let max_ms = i64::try_from(config.timer_max_delay_sec).unwrap_or(i64::MAX).saturating_mul(1000);
    let left_ms = handle.deliver_ms.saturating_sub(now_ms);
    if left_ms <= 0 || left_ms >= max_ms {
        return Err(illegal("recall failed, timestamp invalid"));
    }

    let mut properties = Properties::default();
    for (name, value) in [
        (key::TAGS, TAG),
        (key::TIMER_DEL_UNIQKEY, &handle.unique_key),
        (key::UNIQ_KEY, &handle.unique_key),
        (key::TIMER_DELIVER_MS, &handle.deliver_ms.to_string()),
        (key::BORN_TIMESTAMP, &now_ms.to_string()),
        (key::PGROUP, header.producer_group.as_ref().map_or("", |group| group.as_str())),
    ] {
        if !value.is_empty() {
            properties.set(name, value);
        }
    }
    let mut target = Target { topic: Topic::new(&handle.topic), queue_id: QueueId(0) };
    schedule::park(deferred, &mut target, &mut properties)
        .map_err(|error| Error::System(format!("recall failed, execute error: {error}")))?;
    // The slot of the message, even if `timerPrecisionMs` has changed since.
    properties.set(key::TIMER_OUT_MS, &(handle.deliver_ms - 1).to_string());
    let draft = Draft::new(&Message {
        topic: target.topic.as_str(),
        queue_id: target.queue_id.0,
        flag: 0,
        sys_flag: SysFlag(0),
        born_timestamp: now_ms,
        born_host: caller.address,
        store_host: deferred.context.address,
        reconsume_times: 0,
        prepared_transaction_offset: 0,
        body: BODY,
        properties: properties.as_str(),
    })?;
    let in_flight = Arc::clone(&deferred.timers.recalls).read_owned().await;
    let pending = deferred.context.replication.append(deferred.context.replication.permit()?, draft).await?;
    // In a task, so that the guard does not depend on how fast the client reads its responses.
    let committed = spawn(async move {
        let _in_flight = in_flight;
        pending.committed().await
    });
    Ok(async move {
        committed.await.map_err(|error| Error::System(error.to_string()))??;
        Ok(RecallMessageResponseHeader { msg_id: handle.unique_key })
    })
}
