//! Lets the due messages of other topics overtake a burst.
//!
//! Claims cover a prefix of the wheel. A batch from further back therefore ends with a record that lists its messages, one
//! `due offset` per line, and every replica removes them when it loads that record. It has the properties of both a recall and a copy,
//! which no producer's message has. A broker that does not know it takes it for the recall of an unknown message.

use std::collections::HashMap;
use std::fmt::Write;

use quorate_base::message::{Message, Properties, Record, SysFlag, key};
use quorate_base::model::{QueueOffset, system_topic};
use quorate_store::Draft;

use super::wheel::{Timer, Wheel};
use crate::context::Context;
use crate::error::Error;

/// The value of `TIMER_COPY_OF` and `TIMER_DEL_UNIQKEY`.
const MARK: &str = "QUORATE_OVERTAKEN";

/// Returns up to `count_max` due messages of the topics that have none among the next `count_max`, in the order of delivery.
///
/// They are the first ones of their topics. The topics share the batch, and those with the fewest due messages take precedence.
pub(super) fn select(wheel: &Wheel, until_ms: i64, count_max: usize) -> Vec<Timer> {
    let mut due = wheel.due_with_topics(until_ms);
    let mut served: Vec<u32> = due.by_ref().take(count_max).map(|(_, topic)| topic).collect();
    served.sort_unstable();
    served.dedup();
    let is_waiting = |(_, topic): &(Timer, u32)| served.binary_search(topic).is_err();
    let mut counts: HashMap<u32, usize> = HashMap::new();
    due.filter(is_waiting).for_each(|(_, topic)| *counts.entry(topic).or_default() += 1);

    let mut counts: Vec<(usize, u32)> = counts.into_iter().map(|(topic, count)| (count, topic)).collect();
    counts.sort_unstable();
    counts.truncate(count_max);
    let (mut shares, mut room) = (HashMap::new(), count_max);
    for (number, (count, topic)) in counts.iter().enumerate() {
        let share = (room / (counts.len() - number)).min(*count);
        shares.insert(*topic, share);
        room -= share;
    }
    let has_share = |(_, topic): &(Timer, u32)| {
        shares.get_mut(topic).filter(|share| **share > 0).map(|share| *share -= 1).is_some()
    };
    let selected = wheel.due_with_topics(until_ms).filter(is_waiting).filter(has_share);
    selected.map(|(timer, _)| timer).take(count_max - room).collect()
}

/// Encodes the record that removes `timers`, which must not be empty, from the wheel.
pub(super) fn record(context: &Context, timers: &[Timer]) -> Result<Draft, Error> {
    let mut body = String::new();
    for Timer { due_ms, offset } in timers {
        writeln!(body, "{due_ms} {offset}").expect("writing to a string cannot fail");
    }
    let mut properties = Properties::default();
    properties.set(key::TIMER_OUT_MS, &timers[0].due_ms.to_string());
    properties.set(key::TIMER_DEL_UNIQKEY, MARK);
    properties.set(key::TIMER_COPY_OF, MARK);
    Ok(Draft::new(&Message {
        topic: system_topic::TIMER,
        queue_id: 0,
        flag: 0,
        sys_flag: SysFlag(0),
        born_timestamp: context.clock.now_ms(),
        born_host: context.address,
        store_host: context.address,
        reconsume_times: 0,
        prepared_transaction_offset: 0,
        body: body.as_bytes(),
        properties: properties.as_str(),
    })?)
}

/// Returns the messages that a record removes from the wheel, if it is such a record.
pub(super) fn listed_by(record: &Record<'_>) -> Option<Vec<Timer>> {
    record.properties().get(key::TIMER_COPY_OF).filter(|value| *value == MARK)?;
    let line = |line: &str| {
        let (due_ms, offset) = line.split_once(' ')?;
        Some(Timer { due_ms: due_ms.parse().ok()?, offset: QueueOffset(offset.parse().ok()?) })
    };
    Some(String::from_utf8_lossy(record.body).lines().filter_map(line).collect())
}
