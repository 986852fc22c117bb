//! The report of `consumerStatus` about one client, in Apache RocketMQ's layout.

use quorate_base::model::MessageQueue;
use quorate_protocol::remoting::body::{PopProcessQueue, ProcessQueue, Rates, RunningInfo};

use super::time::timestamp;

/// Returns the lines of the report.
pub(super) fn report(info: &RunningInfo) -> Vec<String> {
    let pair = |(key, value): (&String, &String)| format!("{key:<40}: {value}");
    let heading = |width: usize, last: &str| {
        format!("{:<width$}  {:<32}  {:<4}  {last:<20}", "#Topic", "#Broker Name", "#QID")
    };
    let row = |width: usize, queue: &MessageQueue, last: String| {
        format!("{:<width$}  {:<32}  {:<4}  {last}", queue.topic.as_str(), queue.broker_name, queue.queue_id)
    };
    let section = |title: &str| [String::new(), String::new(), format!("#{title}#")];
    let mut lines = vec!["#Consumer Properties#".to_owned()];
    lines.extend(info.properties.iter().map(pair));
    lines.extend(section("Consumer Subscription"));
    lines.extend((1..).zip(&info.subscription_set).map(|(number, data): (u32, _)| {
        let (topic, expression) = (data.topic.as_str(), data.sub_string.as_deref().unwrap_or("null"));
        format!(
            "{number:03} Topic: {topic:<40} ClassFilter: {:<8} SubExpression: {expression}",
            data.class_filter_mode
        )
    }));
    lines.extend(section("Consumer Offset"));
    lines.push(heading(64, "#Consumer Offset"));
    lines.extend(
        info.mq_table.iter().map(|(queue, state)| row(32, queue, format!("{:<20}", state.commit_offset))),
    );
    lines.extend(section("Consumer MQ Detail"));
    lines.push(heading(64, "#ProcessQueueInfo"));
    lines.extend(info.mq_table.iter().map(|(queue, state)| row(64, queue, describe(state))));
    lines.extend(section("Consumer Pop Detail"));
    lines.push(heading(32, "#ProcessQueueInfo"));
    lines.extend(info.mq_pop_table.iter().map(|(queue, state)| {
        let PopProcessQueue { wait_ack_count, droped, last_pop_timestamp } = state;
        let fields =
            format!("waitAckCount:{wait_ack_count}, droped:{droped}, lastPopTimestamp:{last_pop_timestamp}");
        row(32, queue, format!("PopProcessQueueInfo [{fields}]"))
    }));
    lines.extend(section("Consumer RT&TPS"));
    lines.push(format!(
        "{:<64}  {:>14} {:>14} {:>14} {:>14} {:>18} {:>25}",
        "#Topic",
        "#Pull RT",
        "#Pull TPS",
        "#Consume RT",
        "#ConsumeOK TPS",
        "#ConsumeFailed TPS",
        "#ConsumeFailedMsgsInHour"
    ));
    lines.extend(info.status_table.iter().map(|(topic, rates)| {
        let Rates { pull_rt, pull_tps, consume_rt, ok_tps, failed_tps, failed } = rates;
        format!(
            "{topic:<32}  {pull_rt:14.2} {pull_tps:14.2} {consume_rt:14.2} {ok_tps:14.2} {failed_tps:18.2} \
                 {failed:25}"
        )
    }));
    if let Some(user) = &info.user_consumer_info {
        lines.extend(section("User Consume Info"));
        lines.extend(user.iter().map(pair));
    }
    if let Some(jstack) = &info.jstack {
        lines.extend(section("Consumer jstack"));
        lines.extend(jstack.lines().map(str::to_owned));
    }
    lines
}

fn describe(state: &ProcessQueue) -> String {
    let digits = |ms| timestamp(ms).replace(|c: char| !c.is_ascii_digit(), "");
    format!(
        "ProcessQueueInfo [commitOffset={}, cachedMsgMinOffset={}, cachedMsgMaxOffset={}, cachedMsgCount={}, \
             cachedMsgSizeInMiB={}, transactionMsgMinOffset={}, transactionMsgMaxOffset={}, transactionMsgCount={}, \
             locked={}, tryUnlockTimes={}, lastLockTimestamp={}, droped={}, lastPullTimestamp={}, \
             lastConsumeTimestamp={}]",
        state.commit_offset,
        state.cached_msg_min_offset,
        state.cached_msg_max_offset,
        state.cached_msg_count,
        state.cached_msg_size_in_mi_b,
        state.transaction_msg_min_offset,
        state.transaction_msg_max_offset,
        state.transaction_msg_count,
        state.locked,
        state.try_unlock_times,
        digits(state.last_lock_timestamp),
        state.droped,
        digits(state.last_pull_timestamp),
        digits(state.last_consume_timestamp),
    )
}
