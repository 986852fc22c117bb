//! Where a timer message waits. Source: RocketMQ `HookUtils.handleScheduleMessage`, `transformTimerMessage`,
//! `TimerMessageStore.isReject`.

use quorate_base::message::{Properties, Record, key};
use quorate_base::model::{QueueId, Topic, system_topic};
use quorate_config::BrokerConfig;

use super::state::ORIGIN;
use crate::context::Context;
use crate::deferred::state::Deferred;
use crate::deferred::target::Target;
use crate::error::Error;

/// The widest slot that Apache RocketMQ supports. It bounds how long one record can hold up the records behind it.
const SLOT_MS_MAX: i64 = 1000;
/// A topic's reserve is `timerCongestNumEachSlot` divided by this.
const RESERVE_DIVISOR: u64 = 8;

/// Removes what asks for a time, from a message that goes by a delay level.
pub(crate) fn remove_timer_properties(properties: &mut Properties<'_>) {
    key::TIMER_REQUESTS.into_iter().for_each(|name| properties.remove(name));
}

/// Sends a message that is for a time to come into the wheel. One for a time that is gone stays where it is.
pub(crate) fn park(
    deferred: &Deferred,
    target: &mut Target,
    properties: &mut Properties<'_>,
) -> Result<(), Error> {
    if !wants_timer(target, properties) {
        return Ok(());
    }
    let config = deferred.context.config();
    if !config.timer_wheel_enable {
        return Err(Error::System("accurate timer message is not enabled, timerWheelEnable is false".into()));
    }
    let Some(due_ms) = due_ms(&config, properties, deferred.context.delivery_now_ms())? else {
        return Ok(());
    };
    check_congestion(deferred, &target.topic, due_ms)?;
    enter(due_ms, target, properties);
    Ok(())
}

/// Like [`park`], for a message that the broker has already accepted. Enforces no limit.
pub(crate) fn park_accepted(context: &Context, target: &mut Target, properties: &mut Properties<'_>) {
    let now_ms = context.delivery_now_ms();
    if wants_timer(target, properties)
        && let Ok(deliver_ms) = deliver_ms(properties, now_ms)
        && deliver_ms > now_ms
    {
        // Older releases and Apache RocketMQ stored half messages with whatever their producers had set.
        [ORIGIN, key::TIMER_COPY_OF, key::TIMER_ROLL_TIMES]
            .into_iter()
            .for_each(|name| properties.remove(name));
        enter(step_before(deliver_ms, precision_ms(&context.config())), target, properties);
    }
}

fn wants_timer(target: &Target, properties: &Properties<'_>) -> bool {
    let is_in_wheel =
        target.topic.as_str() == system_topic::TIMER || properties.get(key::TIMER_OUT_MS).is_some();
    !is_in_wheel && key::TIMER_REQUESTS.into_iter().any(|name| properties.get(name).is_some())
}

fn enter(due_ms: i64, target: &mut Target, properties: &mut Properties<'_>) {
    properties.set(key::TIMER_OUT_MS, &due_ms.to_string());
    target.wait_in(Target { topic: Topic::new(system_topic::TIMER), queue_id: QueueId(0) }, properties);
}

/// Returns the earliest time at which a record in the slot `due_ms` may be delivered.
///
/// That is later than the end of the slot if `timerPrecisionMs` was lowered after the message was accepted.
pub(super) fn not_before_ms(record: &Record<'_>, due_ms: i64) -> i64 {
    let requested_ms = deliver_ms(&Properties::new(record.properties), record.store_timestamp);
    requested_ms.unwrap_or(due_ms).min(due_ms.saturating_add(SLOT_MS_MAX))
}

/// Returns the delivery time that the properties request for a message that is accepted at `now_ms`.
fn deliver_ms(properties: &Properties<'_>, now_ms: i64) -> Result<i64, Error> {
    let number = |name: &str| {
        let Some(text) = properties.get(name) else { return Ok(None) };
        let illegal =
            |_| Error::MessageIllegal(format!("timer message illegal, {name}={text} is not a number"));
        text.parse::<i64>().map(Some).map_err(illegal)
    };
    Ok(if let Some(seconds) = number(key::TIMER_DELAY_SEC)? {
        now_ms.saturating_add(seconds.saturating_mul(1000))
    } else if let Some(ms) = number(key::TIMER_DELAY_MS)? {
        now_ms.saturating_add(ms)
    } else {
        number(key::TIMER_DELIVER_MS)?.unwrap_or(now_ms)
    })
}

/// Returns the start of the step of `timerPrecisionMs` at whose end a message is delivered; `None` if the time is gone.
fn due_ms(config: &BrokerConfig, properties: &Properties<'_>, now_ms: i64) -> Result<Option<i64>, Error> {
    let max_ms = i64::try_from(config.timer_max_delay_sec).unwrap_or(i64::MAX).saturating_mul(1000);
    let deliver_ms = deliver_ms(properties, now_ms)?;
    if deliver_ms <= now_ms {
        let is_recall = properties.get(key::TIMER_DEL_UNIQKEY).is_some();
        let late = || {
            Error::MessageIllegal(
                "timer message illegal, the delivery time of the recalled message has passed".into(),
            )
        };
        return if is_recall { Err(late()) } else { Ok(None) };
    }
    let delay_ms = deliver_ms.saturating_sub(now_ms);
    if delay_ms > max_ms {
        return Err(Error::MessageIllegal(format!(
            "timer message illegal, the delay is {delay_ms} ms, but timerMaxDelaySec is {}; raise it or \
             send the message later",
            config.timer_max_delay_sec
        )));
    }
    Ok(Some(step_before(deliver_ms, precision_ms(config))))
}

/// Returns the last multiple of `precision_ms` below `deliver_ms`.
pub(super) fn step_before(deliver_ms: i64, precision_ms: i64) -> i64 {
    let floor = deliver_ms - deliver_ms.rem_euclid(precision_ms);
    if floor == deliver_ms { floor - precision_ms } else { floor }
}

/// Returns `timerPrecisionMs`, which is at least 1.
pub(super) fn precision_ms(config: &BrokerConfig) -> i64 {
    i64::try_from(config.timer_precision_ms).unwrap_or(i64::MAX).max(1)
}

/// Refuses a message for a time for which too many wait: all above twice `timerCongestNumEachSlot`, and the more often
/// the fewer there are between that and the limit itself, which is how Java draws.
///
/// Each topic can use a reserve in any case, so that one topic's burst does not lock out the others.
fn check_congestion(deferred: &Deferred, topic: &Topic, due_ms: i64) -> Result<(), Error> {
    let limit = u64::from(deferred.context.config().timer_congest_num_each_slot);
    let waiting = deferred.timers.count_at(due_ms) as u64;
    let reserve = usize::try_from(limit / RESERVE_DIVISOR).unwrap_or(usize::MAX);
    if waiting <= limit || !deferred.timers.wheel().has_more_than(reserve, topic.as_str(), due_ms) {
        return Ok(());
    }
    let draw = || u64::from(deferred.context.random.below(1000));
    if waiting < limit * 2 && draw() <= 1000 * (waiting - limit) / limit.max(1) {
        return Ok(());
    }
    Err(Error::System(format!(
        "timer message is under flow control, {waiting} messages are pending for the same time and \
         timerCongestNumEachSlot is {limit}. Some sends are rejected above that limit, and all sends at \
         twice the limit; raise it or spread the delivery times"
    )))
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: i64 = 1_700_000_000_500;

    fn due(properties: &[(&str, &str)]) -> Result<Option<i64>, u16> {
        let text: String =
            properties.iter().map(|(name, value)| format!("{name}\u{1}{value}\u{2}")).collect();
        due_ms(&BrokerConfig::default(), &Properties::new(&text), NOW)
            .map_err(|error| u16::try_from(error.code().number()).unwrap())
    }

    #[test]
    fn a_time_is_the_start_of_the_step_at_whose_end_it_is_due() {
        for (deliver_ms, precision_ms, due_ms) in [
            (10_000, 1000, 9000),
            (10_001, 1000, 10_000),
            (10_999, 1000, 10_000),
            (11_000, 1000, 10_000),
            (10_000, 100, 9900),
            (10_050, 100, 10_000),
            (10_000, 1, 9999),
            (1, 1000, 0),
        ] {
            assert_eq!(step_before(deliver_ms, precision_ms), due_ms, "{deliver_ms} {precision_ms}");
            assert!(due_ms + precision_ms >= deliver_ms, "never before its time");
            assert!(due_ms + precision_ms < deliver_ms + precision_ms, "less than a step after it");
        }
    }

    #[test]
    fn the_first_of_the_properties_counts() {
        for (properties, expected) in [
            (&[("TIMER_DELAY_SEC", "10")][..], Ok(Some(1_700_000_010_000))),
            (&[("TIMER_DELAY_MS", "1500")], Ok(Some(1_700_000_001_000))),
            (&[("TIMER_DELAY_MS", "1501")], Ok(Some(1_700_000_002_000))),
            (&[("TIMER_DELIVER_MS", "1700000003000")], Ok(Some(1_700_000_002_000))),
            (
                &[("TIMER_DELIVER_MS", "1"), ("TIMER_DELAY_MS", "5500"), ("TIMER_DELAY_SEC", "20")],
                Ok(Some(1_700_000_020_000)),
            ),
            (&[("TIMER_DELIVER_MS", "1"), ("TIMER_DELAY_MS", "5501")], Ok(Some(1_700_000_006_000))),
            // Gone already.
            (&[("TIMER_DELIVER_MS", "1700000000500")], Ok(None)),
            (&[("TIMER_DELIVER_MS", "-9223372036854775808")], Ok(None)),
            (&[("TIMER_DELAY_SEC", "0"), ("TIMER_DELAY_MS", "5000")], Ok(None)),
            (&[("TIMER_DELAY_SEC", "-9223372036854775807")], Ok(None)),
            // The longest, and one more.
            (&[("TIMER_DELAY_SEC", "259200")], Ok(Some(1_700_259_200_000))),
            (&[("TIMER_DELAY_MS", "259200001")], Err(13)),
            (&[("TIMER_DELAY_SEC", "9223372036854775807")], Err(13)),
            (&[("TIMER_DELAY_SEC", "soon"), ("TIMER_DELAY_MS", "1000")], Err(13)),
            (&[("TIMER_DELIVER_MS", "1.5")], Err(13)),
            // A recall that comes too late is no message.
            (&[("TIMER_DELIVER_MS", "1700000000500"), ("TIMER_DEL_UNIQKEY", "K")], Err(13)),
            (
                &[("TIMER_DELIVER_MS", "1700000003001"), ("TIMER_DEL_UNIQKEY", "K")],
                Ok(Some(1_700_000_003_000)),
            ),
        ] {
            assert_eq!(due(properties), expected, "{properties:?}");
        }
    }
}
