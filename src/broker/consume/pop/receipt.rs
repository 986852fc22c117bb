//! Receipt handles and the texts of which clients make them. Source: RocketMQ `ExtraInfoUtil`, `KeyBuilder`.

use std::borrow::Cow;
use std::fmt::Write;

use quorate_base::model::{Group, Topic, lite};

use crate::error::Error;

/// Stands for the queue of the revive topic in handles of what was popped in order, which has no check point.
pub(super) const ORDER_REVIVE_QID: i32 = 999;

/// Which topic a message was popped from.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) enum Retry {
    /// The one that the client named.
    No,
    /// `%RETRY%group_topic`.
    V1,
    /// `%RETRY%group+topic`.
    V2,
}

impl Retry {
    /// Returns which kind of retry topic is written to (`enableRetryTopicV2`).
    pub(crate) fn written(v2: bool) -> Self {
        if v2 { Self::V2 } else { Self::V1 }
    }

    /// Returns the kind of a topic.
    pub(super) fn of(topic: &Topic) -> Self {
        match topic.is_retry() {
            false => Self::No,
            true if topic.as_str().contains('+') => Self::V2,
            true => Self::V1,
        }
    }

    /// Returns the topic of this kind that belongs to what a client names.
    pub(crate) fn topic(self, topic: &Topic, group: &Group) -> Topic {
        let retry = Topic::retry_of(group);
        match self {
            Self::No => topic.clone(),
            Self::V1 => Topic::from(format!("{retry}_{topic}")),
            Self::V2 => Topic::from(format!("{retry}+{topic}")),
        }
    }

    pub(crate) fn flag(self) -> &'static str {
        match self {
            Self::No => "0",
            Self::V1 => "1",
            Self::V2 => "2",
        }
    }

    fn from_flag(flag: &str) -> Option<Self> {
        [Self::No, Self::V1, Self::V2].into_iter().find(|retry| retry.flag() == flag)
    }
}

/// Returns the field that names the topic of a delivery. For a lite topic it is `0:NAME`, which only gRPC clients get.
fn flag(retry: Retry, lite: Option<&str>) -> Cow<'static, str> {
    lite.map_or(retry.flag().into(), |name| format!("0:{name}").into())
}

fn flag_of(topic: &Topic) -> Cow<'static, str> {
    flag(Retry::of(topic), lite::split(topic).map(|(_, name)| name))
}

pub(super) fn read_flag(flag: &str) -> Option<(Retry, Option<&str>)> {
    match flag.strip_prefix("0:") {
        Some(name) => lite::check_name(name).ok().map(|()| (Retry::No, Some(name))),
        None => Some((Retry::from_flag(flag)?, None)),
    }
}

/// Returns the topic that clients know for one that is popped from. Source: `KeyBuilder.parseNormalTopic`.
pub(crate) fn normal_topic(topic: &Topic, group: &Group) -> Topic {
    let retry = Topic::retry_of(group);
    let rest = topic.as_str().strip_prefix(retry.as_str());
    rest.and_then(|rest| rest.strip_prefix(['_', '+'])).map_or_else(|| topic.clone(), Topic::new)
}

/// Returns the topic that a consumer requests to receive the messages of a POP retry topic or of a lite topic.
pub(crate) fn subscribed_topic(topic: &Topic, group: &Group) -> Topic {
    lite::split(topic).map_or_else(|| normal_topic(topic, group), |(parent, _)| Topic::new(parent))
}

/// The result of a request whose handle no longer holds its message. Such a handle has no effect either way.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum IfStale {
    /// For gRPC clients.
    Reject,
    /// For remoting clients, as in Apache RocketMQ.
    Ignore,
}

/// What a client shows to acknowledge a message, or to change its invisible time.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(crate) struct Handle {
    /// Where the pop began in the queue.
    pub(crate) start: i64,
    pub(crate) pop_time: i64,
    pub(crate) invisible_time: i64,
    pub(crate) revive_qid: i32,
    pub(crate) retry: Retry,
    /// The name of the lite topic.
    pub(crate) lite: Option<String>,
    pub(crate) broker_name: String,
    pub(crate) queue_id: i32,
    /// The message's own offset; -1 if the handle does not name it.
    pub(crate) offset: i64,
}

impl Handle {
    pub(crate) fn parse(text: &str) -> Result<Self, Error> {
        Self::read(text).ok_or_else(|| Error::System(format!("invalid extraInfo: {text:?}")))
    }

    fn read(text: &str) -> Option<Self> {
        let mut parts = text.split(' ');
        let (start, pop_time) = (parts.next()?.parse().ok()?, parts.next()?.parse().ok()?);
        let (invisible_time, revive_qid) = (parts.next()?.parse().ok()?, parts.next()?.parse().ok()?);
        let (retry, lite) = read_flag(parts.next()?)?;
        Some(Self {
            start,
            pop_time,
            invisible_time,
            revive_qid,
            retry,
            lite: lite.map(str::to_owned),
            broker_name: parts.next()?.to_owned(),
            queue_id: parts.next()?.parse().ok()?,
            offset: parts.next().map_or(Some(-1), |text| text.parse().ok())?,
        })
    }

    pub(crate) fn flag(&self) -> Cow<'static, str> {
        flag(self.retry, self.lite.as_deref())
    }

    pub(crate) fn is_order(&self) -> bool {
        self.revive_qid == ORDER_REVIVE_QID
    }
}

impl std::fmt::Display for Handle {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let Self { start, pop_time, invisible_time, revive_qid, broker_name, queue_id, offset, .. } = self;
        let flag = self.flag();
        write!(f, "{start} {pop_time} {invisible_time} {revive_qid} {flag} {broker_name} {queue_id} {offset}")
    }
}

/// startOffsetInfo, msgOffsetInfo and orderCountInfo of an answer.
#[derive(Debug, Default)]
pub(super) struct Infos {
    pub(super) starts: String,
    pub(super) offsets: String,
    pub(super) counts: String,
    /// The untried deliveries among the `counts` (`order.rs`), in the same format.
    pub(super) untried: String,
}

impl Infos {
    pub(super) fn add(&mut self, topic: &Topic, queue_id: u32, start: u64, offsets: &[u64]) {
        let flag = flag_of(topic);
        let list: Vec<String> = offsets.iter().map(u64::to_string).collect();
        push(&mut self.starts, format_args!("{flag} {queue_id} {start}"));
        push(&mut self.offsets, format_args!("{flag} {queue_id} {}", list.join(",")));
    }

    /// How often one message was popped before.
    pub(super) fn count_offset(
        &mut self,
        topic: &Topic,
        queue_id: u32,
        offset: i64,
        count: i32,
        untried: i32,
    ) {
        let flag = flag_of(topic);
        push(&mut self.counts, format_args!("{flag} qo{queue_id}%{offset} {count}"));
        if untried > 0 {
            push(&mut self.untried, format_args!("{flag} qo{queue_id}%{offset} {untried}"));
        }
    }

    /// How often all of the messages of a queue were popped before.
    pub(super) fn count_queue(&mut self, topic: &Topic, queue_id: u32, count: i32) {
        let flag = flag_of(topic);
        push(&mut self.counts, format_args!("{flag} {queue_id} {count}"));
    }
}

fn push(text: &mut String, part: std::fmt::Arguments<'_>) {
    if !text.is_empty() {
        text.push(';');
    }
    text.write_fmt(part).expect("a text takes what is written");
}

/// Returns the numbers of the bits that are set in the Base64 form of Java's `BitSet.toByteArray`.
pub(super) fn bits_of(base64: &str) -> Option<Vec<u64>> {
    const ALPHABET: &[u8; 64] = b"ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789+/";
    let (mut bits, mut held, mut number) = (0u32, 0u32, 0u64);
    let mut set = Vec::new();
    for letter in base64.trim_end_matches('=').bytes() {
        let value = ALPHABET.iter().position(|known| *known == letter)?;
        held = held << 6 | u32::try_from(value).ok()?;
        bits += 6;
        if bits >= 8 {
            bits -= 8;
            let byte = held >> bits & 0xFF;
            set.extend((0..8).filter(|bit| byte & 1 << bit != 0).map(|bit| number + bit));
            number += 8;
        }
    }
    Some(set)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Made with the classes of RocketMQ 5.5.0: message-format.md section 16.
    #[test]
    fn texts_are_those_of_java() {
        let text = "10 1700000000000 60000 3 0 broker-a 1 12";
        let handle = Handle::parse(text).unwrap();
        assert_eq!((handle.start, handle.offset, handle.queue_id), (10, 12, 1));
        assert_eq!(handle.to_string(), text);
        let (topic, group) = (Topic::new("T"), Group::new("G"));
        let mut infos = Infos::default();
        infos.add(&topic, 1, 10, &[10, 12]);
        assert_eq!(infos.offsets, "0 1 10,12");
        infos.add(&Retry::V1.topic(&topic, &group), 0, 3, &[3]);
        assert_eq!(infos.starts, "0 1 10;1 0 3");
        infos.count_offset(&topic, 1, 12, 2, 0);
        assert_eq!(infos.counts, "0 qo1%12 2");
        infos.count_queue(&topic, 1, 0);
        assert_eq!(infos.counts, "0 qo1%12 2;0 1 0");
    }

    #[test]
    fn handles_that_are_none_are_refused() {
        assert_eq!(Handle::parse("10 1 2 3 1 b 4").unwrap().offset, -1);
        for text in ["", "10", "10 1 2 3 9 b 1 12", "x 1 2 3 0 b 1 12", "10 1 2 3 0 b"] {
            assert!(Handle::parse(text).is_err(), "{text}");
        }
    }

    #[test]
    fn retry_topics_name_their_topic() {
        let (topic, group) = (Topic::new("T"), Group::new("G"));
        for (retry, name) in [(Retry::No, "T"), (Retry::V1, "%RETRY%G_T"), (Retry::V2, "%RETRY%G+T")] {
            let popped = retry.topic(&topic, &group);
            assert_eq!(popped.as_str(), name);
            assert_eq!((Retry::of(&popped), normal_topic(&popped, &group)), (retry, topic.clone()));
        }
    }

    #[test]
    fn bit_sets_of_java_are_read() {
        assert_eq!(bits_of("AQI=").unwrap(), [0, 9]);
        assert!(bits_of("").unwrap().is_empty());
        assert_eq!(bits_of("/w==").unwrap(), [0, 1, 2, 3, 4, 5, 6, 7]);
        assert!(bits_of("?").is_none());
    }
}
