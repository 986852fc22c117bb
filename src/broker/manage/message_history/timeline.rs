//! Turns the records of a message into events.

use bytes::Bytes;
use quorate_base::message::{Record, key};
use quorate_base::model::Group;
use quorate_base::model::system_topic::{SCHEDULE, TIMER, TRANS_CHECK_MAX, TRANS_HALF};
use quorate_protocol::remoting::body::{MessageEvent, MessageEventKind as Kind};

use super::records::{Records, decode};
use crate::context::Context;
use crate::deferred::transaction::Status;
use crate::error::Error;

fn event(context: &Context, kind: Kind, at_ms: Option<i64>) -> MessageEvent {
    let (due_ms, group, attempts, queue_id, queue_offset) = Default::default();
    let broker_name = context.config().broker_name.clone();
    MessageEvent { kind, broker_name, at_ms, due_ms, group, attempts, queue_id, queue_offset }
}

pub(super) fn is_delayed(record: &Record<'_>) -> bool {
    matches!(record.topic, SCHEDULE | TIMER)
}

fn due_ms(record: &Record<'_>) -> Option<i64> {
    let [requested, slot] = record.properties().get_all([key::TIMER_DELIVER_MS, key::TIMER_OUT_MS]);
    requested.or(slot).filter(|_| is_delayed(record))?.parse().ok()
}

/// Returns the events that precede the deliveries. `transaction` is the status of the newest half record.
pub(super) fn of_message(
    context: &Context,
    records: &Records,
    transaction: Status,
) -> Result<Vec<MessageEvent>, Error> {
    let (mut events, mut is_prepared) = (Vec::<MessageEvent>::new(), false);
    for record in records.own()? {
        let [checks, recalled] =
            record.properties().get_all([key::TRANSACTION_CHECK_TIMES, key::TIMER_DEL_UNIQKEY]);
        let attempts = checks.filter(|_| record.topic == TRANS_HALF).and_then(|checks| checks.parse().ok());
        let kind = match record.topic {
            TRANS_HALF if attempts.is_some() => Kind::Checked,
            TRANS_HALF => Kind::Prepared,
            TRANS_CHECK_MAX => Kind::Discarded,
            TIMER if recalled.is_some() => Kind::Recalled,
            SCHEDULE | TIMER => Kind::Scheduled,
            _ => Kind::Stored,
        };
        let at_ms = Some(record.store_timestamp);
        let was_prepared =
            std::mem::replace(&mut is_prepared, matches!(record.topic, TRANS_HALF | TRANS_CHECK_MAX));
        if was_prepared && !is_prepared {
            events.push(event(context, Kind::Committed, at_ms));
        }
        let mut new = MessageEvent { attempts, ..event(context, kind, at_ms) };
        match kind {
            Kind::Scheduled => new.due_ms = due_ms(&record),
            Kind::Stored => {
                (new.queue_id, new.queue_offset) = (Some(record.queue_id), Some(record.queue_offset.0))
            }
            _ => {}
        }
        // The broker copies a pending record for each check, and before retention deletes it.
        match events.last_mut().filter(|last| last.kind == kind) {
            Some(last) if kind == Kind::Checked => *last = new,
            Some(last) if kind != Kind::Stored && last.due_ms == new.due_ms => {}
            _ => events.push(new),
        }
    }
    // A late commit can follow a copy that Apache RocketMQ has made for a check.
    let is_undecided = events.last().is_some_and(|last| matches!(last.kind, Kind::Prepared | Kind::Checked))
        && events.iter().all(|event| event.kind != Kind::Committed);
    if let (Status::Ended(at_ms), true) = (transaction, is_undecided && records.is_complete) {
        events.push(event(context, Kind::RolledBack, at_ms));
    }
    Ok(events)
}

/// Returns why a message is not in its topic yet, if it may still arrive there.
pub(super) fn pending(events: &[MessageEvent]) -> Option<&'static str> {
    match events.last()?.kind {
        Kind::Prepared | Kind::Checked => Some("its transaction is not committed"),
        Kind::Scheduled => Some("it is scheduled"),
        _ => None,
    }
}

pub(super) fn of_copies(
    context: &Context,
    group: &Group,
    copies: &[Bytes],
) -> Result<Vec<MessageEvent>, Error> {
    let (mut events, mut redeliveries) = (Vec::<MessageEvent>::new(), 0);
    for bytes in copies {
        let (record, last) = (decode(bytes)?, events.last());
        let kind = match last.map(|last| last.kind) {
            _ if record.topic.starts_with("%DLQ%") => Kind::DeadLetter,
            _ if is_delayed(&record) => Kind::RetryScheduled,
            Some(Kind::DeadLetter) => Kind::Redelivered,
            _ => Kind::RetryStored,
        };
        redeliveries += i32::from(kind == Kind::Redelivered);
        let attempts = Some(record.reconsume_times.saturating_sub(redeliveries).max(0));
        // A retry can be copied forward, or moved to the topic that the group reads.
        if kind == Kind::DeadLetter || last.is_none_or(|last| (last.kind, last.attempts) != (kind, attempts))
        {
            let event = event(context, kind, Some(record.store_timestamp));
            events.push(MessageEvent {
                group: Some(group.clone()),
                attempts,
                due_ms: due_ms(&record),
                ..event
            });
        }
    }
    Ok(events)
}
