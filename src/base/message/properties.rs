//! The property string: `name \u{1} value \u{2}`, repeated. Source: RocketMQ `MessageDecoder`.

use std::borrow::Cow;

/// Names of properties. Source: RocketMQ `MessageConst`.
pub mod key {
    /// Index keys, separated by blanks.
    pub const KEYS: &str = "KEYS";
    /// The tag.
    pub const TAGS: &str = "TAGS";
    /// The id that the client gave the message.
    pub const UNIQ_KEY: &str = "UNIQ_KEY";
    /// `false`: the producer does not wait for flush or replicas.
    pub const WAIT: &str = "WAIT";
    /// Delay level, 1 to 18.
    pub const DELAY: &str = "DELAY";
    /// Delay in seconds.
    pub const TIMER_DELAY_SEC: &str = "TIMER_DELAY_SEC";
    /// Delay in milliseconds.
    pub const TIMER_DELAY_MS: &str = "TIMER_DELAY_MS";
    /// Time of delivery, milliseconds since 1970.
    pub const TIMER_DELIVER_MS: &str = "TIMER_DELIVER_MS";
    /// The properties that request a delivery time, in order of precedence.
    pub const TIMER_REQUESTS: [&str; 3] = [TIMER_DELAY_SEC, TIMER_DELAY_MS, TIMER_DELIVER_MS];
    /// When the wheel gives a timer message out, milliseconds since 1970.
    pub const TIMER_OUT_MS: &str = "TIMER_OUT_MS";
    /// When a timer message was put into the wheel.
    pub const TIMER_ENQUEUE_MS: &str = "TIMER_ENQUEUE_MS";
    /// When it was given out.
    pub const TIMER_DEQUEUE_MS: &str = "TIMER_DEQUEUE_MS";
    /// How often Java's wheel put a copy of it in again.
    pub const TIMER_ROLL_TIMES: &str = "TIMER_ROLL_TIMES";
    /// Queue offset of the record that a copy takes the place of. Not Java's.
    pub const TIMER_COPY_OF: &str = "TIMER_COPY_OF";
    /// The unique key of the timer message that this one recalls.
    pub const TIMER_DEL_UNIQKEY: &str = "TIMER_DEL_UNIQKEY";
    /// Producer's clock, of messages that the broker makes for a producer.
    pub const BORN_TIMESTAMP: &str = "BORN_TIMESTAMP";
    /// The topic that a parked message is for.
    pub const REAL_TOPIC: &str = "REAL_TOPIC";
    /// The queue that a parked message is for.
    pub const REAL_QID: &str = "REAL_QID";
    /// The topic that a retried message was first sent to.
    pub const RETRY_TOPIC: &str = "RETRY_TOPIC";
    /// Offset message id of the first copy.
    pub const ORIGIN_MESSAGE_ID: &str = "ORIGIN_MESSAGE_ID";
    /// Time of delivery of a delayed message, as Aliyun's clients name it.
    pub const START_DELIVER_TIME: &str = "__STARTDELIVERTIME";
    /// What keeps messages of an ordered topic together.
    pub const SHARDING_KEY: &str = "__SHARDINGKEY";
    /// The producer's host name. Only messages from gRPC producers have it.
    pub const GRPC_BORN_HOST: &str = "__BORNHOST";
    /// `true` on half messages.
    pub const TRAN_MSG: &str = "TRAN_MSG";
    /// How often the producer was asked for the outcome of a transaction.
    pub const TRANSACTION_CHECK_TIMES: &str = "TRANSACTION_CHECK_TIMES";
    /// Set by Apache RocketMQ on the copies of a half message that must not be checked yet.
    pub const TRAN_PREPARED_QUEUE_OFFSET: &str = "TRAN_PREPARED_QUEUE_OFFSET";
    /// The producer group.
    pub const PGROUP: &str = "PGROUP";
    /// The broker's cluster.
    pub const CLUSTER: &str = "CLUSTER";
    /// Receipt handle; never taken from a producer.
    pub const POP_CK: &str = "POP_CK";
    /// When a message that came back was popped first, in milliseconds since 1970.
    pub const FIRST_POP_TIME: &str = "1ST_POP_TIME";
    /// The group that a message came back for.
    pub const ORIGIN_GROUP: &str = "ORIGIN_GROUP";
    /// Region of the broker, in send responses.
    pub const MSG_REGION: &str = "MSG_REGION";
    /// Whether clients shall trace, in send responses.
    pub const TRACE_ON: &str = "TRACE_ON";
    /// The lite topic that a message is for.
    pub const LITE_TOPIC: &str = "__LITE_TOPIC";
    /// Which queue of a topic of priorities a message goes to: 0 is the lowest.
    pub const PRIORITY: &str = "_SYS_MSG_PRIORITY_";
    /// Further queues that a message stands in.
    pub const INNER_MULTI_DISPATCH: &str = "INNER_MULTI_DISPATCH";
    /// Its offsets in them.
    pub const INNER_MULTI_QUEUE_OFFSET: &str = "INNER_MULTI_QUEUE_OFFSET";
    /// Client id of who asked and waits for a reply.
    pub const REPLY_TO_CLIENT: &str = "REPLY_TO_CLIENT";
    /// When the broker handed a reply on, in milliseconds since 1970.
    pub const PUSH_REPLY_TIME: &str = "PUSH_REPLY_TIME";
    /// Redeliveries allowed, carried as a property.
    pub const MAX_RECONSUME_TIMES: &str = "MAX_RECONSUME_TIMES";
}

const VALUE: char = '\u{1}';
const NEXT: char = '\u{2}';
/// Bytes that the properties need which a broker adds to a message, unless its names are long.
const OWN_ROOM: usize = 128;

/// A property string that is being read.
#[derive(Debug, Default, Clone, Copy)]
pub struct PropertiesRef<'a>(pub &'a str);

impl<'a> PropertiesRef<'a> {
    /// Goes through names and values. As in Java, entries of fewer than three characters and those with an
    /// empty name or value are left out.
    pub fn iter(self) -> impl Iterator<Item = (&'a str, &'a str)> {
        let mut rest = self.0;
        let entries = std::iter::from_fn(move || {
            let (entry, behind) = split_at_separator(rest, NEXT).unwrap_or((rest, ""));
            (!std::mem::replace(&mut rest, behind).is_empty()).then_some(entry)
        });
        entries.filter_map(|entry| {
            let (name, value) = split_at_separator(entry, VALUE)?;
            (!name.is_empty() && !value.is_empty()).then_some((name, value))
        })
    }

    /// Returns the value of `name`; the last one if there are several, as Java's map has it.
    pub fn get(self, name: &str) -> Option<&'a str> {
        // A broker asks for some twenty, and most are not there: this takes a tenth of the time that going through them does.
        if !self.0.contains(name) {
            return None;
        }
        let [value] = self.get_all([name]);
        value
    }

    /// Like [`PropertiesRef::get`], for several names that are mostly there.
    pub fn get_all<const N: usize>(self, names: [&str; N]) -> [Option<&'a str>; N] {
        let mut values = [None; N];
        for (name, value) in self.iter() {
            if let Some(at) = names.iter().position(|wanted| *wanted == name) {
                values[at] = Some(value);
            }
        }
        values
    }
}

/// Like [`str::split_once`] for an ASCII separator, without the setup that dominates for texts as short as properties.
#[inline]
fn split_at_separator(text: &str, separator: char) -> Option<(&str, &str)> {
    let at = memchr::memchr(separator as u8, text.as_bytes())?;
    Some((text.get(..at)?, text.get(at + 1..)?))
}

/// A property string that is being changed.
#[derive(Debug, Default, Clone, PartialEq, Eq)]
pub struct Properties<'a>(Cow<'a, str>);

impl<'a> Properties<'a> {
    /// Takes a property string as a client sent it.
    pub fn new(text: &'a str) -> Self {
        Self(Cow::Borrowed(text))
    }

    /// Returns the string.
    pub fn as_str(&self) -> &str {
        &self.0
    }

    /// Returns the value of `name`.
    pub fn get(&self, name: &str) -> Option<&str> {
        PropertiesRef(&self.0).get(name)
    }

    /// Ends the last entry, as brokers do before they store a message: see [`super::scan`].
    #[must_use]
    pub fn terminated(mut self) -> Self {
        if !self.0.is_empty() && !self.0.ends_with(NEXT) {
            self.0.to_mut().push(NEXT);
        }
        self
    }

    /// Sets a property. Control characters that would end the entry are left out of `value`.
    pub fn set(&mut self, name: &str, value: &str) {
        self.remove(name);
        if let Cow::Borrowed(text) = self.0 {
            let mut own = String::with_capacity(text.len() + OWN_ROOM);
            own.push_str(text);
            self.0 = Cow::Owned(own);
        }
        let text = self.0.to_mut();
        if !text.is_empty() && !text.ends_with(NEXT) {
            text.push(NEXT);
        }
        text.push_str(name);
        text.push(VALUE);
        if value.bytes().any(|byte| matches!(char::from(byte), VALUE | NEXT)) {
            value.split([VALUE, NEXT]).for_each(|part| text.push_str(part));
        } else {
            text.push_str(value);
        }
        text.push(NEXT);
    }

    /// Removes a property, if it is there.
    pub fn remove(&mut self, name: &str) {
        if self.get(name).is_some() {
            self.retain(|other, _| other != name);
        }
    }

    /// Keeps the properties for whose name and value `keeps` holds.
    pub(super) fn retain(&mut self, keeps: impl Fn(&str, &str) -> bool) {
        let mut kept = String::with_capacity(self.0.len());
        for (n, value) in PropertiesRef(&self.0).iter().filter(|(name, value)| keeps(name, value)) {
            kept.push_str(n);
            kept.push(VALUE);
            kept.push_str(value);
            kept.push(NEXT);
        }
        self.0 = Cow::Owned(kept);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_within_another_text_is_none() {
        let text = PropertiesRef("xDELAY\u{1}1\u{2}DELAYx\u{1}2\u{2}a\u{1}DELAY\u{2}DELAY\u{1}\u{2}");
        assert_eq!(text.get("DELAY"), None);
        let text = PropertiesRef("DELAY\u{1}1\u{2}xDELAY\u{1}3\u{2}DELAY\u{1}2");
        let names = ["DELAY", "xDELAY", "ELAY"];
        let values = [Some("2"), Some("3"), None];
        assert_eq!(names.map(|name| text.get(name)), values);
        assert_eq!(text.get_all(names), values);
    }

    #[test]
    fn both_spellings_of_the_end_are_read() {
        for text in
            ["a\u{1}1\u{2}b\u{1}2", "a\u{1}1\u{2}b\u{1}2\u{2}", "\u{2}a\u{1}1\u{2}x\u{2}c\u{1}\u{2}b\u{1}2"]
        {
            let all: Vec<_> = PropertiesRef(text).iter().collect();
            assert_eq!(all, [("a", "1"), ("b", "2")], "{text:?}");
        }
    }

    #[test]
    fn set_replaces_and_remove_takes_away() {
        let mut properties = Properties::new("a\u{1}1\u{2}b\u{1}2");
        properties.set("c", "3");
        assert_eq!(properties.as_str(), "a\u{1}1\u{2}b\u{1}2\u{2}c\u{1}3\u{2}");
        properties.set("a", "9\u{2}");
        assert_eq!(properties.as_str(), "b\u{1}2\u{2}c\u{1}3\u{2}a\u{1}9\u{2}");
        properties.remove("c");
        properties.remove("x");
        assert_eq!(properties.as_str(), "b\u{1}2\u{2}a\u{1}9\u{2}");
    }
}
