//! The header of any send, decoded in one pass and without copies.

use quorate_base::fields::{Booleans, ValueReader};
use quorate_base::model::{Group, Topic};
use serde::Deserialize;
use serde::de::Error as _;

use super::send::SendMessageHeader;
use crate::remoting::code::RequestCode;
use crate::remoting::command::{Command, HeaderError};

/// The names of the fields, in the order of the short ones.
const SHORT: [&str; 14] = ["a", "b", "c", "d", "e", "f", "g", "h", "i", "j", "k", "l", "m", "n"];
const LONG: [&str; 14] = [
    "producerGroup",
    "topic",
    "defaultTopic",
    "defaultTopicQueueNums",
    "queueId",
    "sysFlag",
    "bornTimestamp",
    "flag",
    "properties",
    "reconsumeTimes",
    "unitMode",
    "maxReconsumeTimes",
    "batch",
    "bname",
];
/// This many of them are required.
const REQUIRED: usize = 8;

/// A [`SendMessageHeader`] that borrows its texts.
#[derive(Debug, Clone)]
pub struct SendFields<'a> {
    pub producer_group: &'a str,
    pub topic: Topic,
    pub default_topic: &'a str,
    pub default_topic_queue_nums: i32,
    pub queue_id: i32,
    pub sys_flag: i32,
    pub born_timestamp: i64,
    pub flag: i32,
    pub properties: Option<&'a str>,
    pub reconsume_times: Option<i32>,
    pub unit_mode: Option<bool>,
    pub batch: Option<bool>,
    pub max_reconsume_times: Option<i32>,
    pub broker_name: Option<&'a str>,
}

impl<'a> SendFields<'a> {
    /// Reads the header of any send request: the codes 310, 320 and 325 have one-letter names, 10 and 324 long ones.
    pub fn of(request: &'a Command) -> Result<Self, HeaderError> {
        use RequestCode::{SendBatchMessage, SendMessageV2, SendReplyMessageV2};
        let is_short =
            matches!(request.request_code(), Some(SendMessageV2 | SendBatchMessage | SendReplyMessageV2));
        let names = if is_short { &SHORT } else { &LONG };
        let (mut producer_group, mut topic, mut default_topic, mut properties, mut broker_name) =
            Default::default();
        let (mut default_topic_queue_nums, mut queue_id, mut sys_flag, mut born_timestamp, mut flag) =
            Default::default();
        let (mut reconsume_times, mut unit_mode, mut max_reconsume_times, mut batch) = Default::default();
        let mut seen = 0u32;
        for (key, text) in request.ext_fields.iter_bytes() {
            let number = match key {
                [letter @ b'a'..=b'n'] if is_short => Some(usize::from(letter - b'a')),
                _ if is_short => None,
                _ => LONG.iter().position(|name| name.as_bytes() == key),
            };
            let Some(number) = number else { continue };
            let name = names[number];
            if seen & (1 << number) != 0 {
                return Err(HeaderError::duplicate_field(name));
            }
            seen |= 1 << number;
            match number {
                0 => producer_group = text,
                1 => topic = text,
                2 => default_topic = text,
                3 => default_topic_queue_nums = value(name, text)?,
                4 => queue_id = value(name, text)?,
                5 => sys_flag = value(name, text)?,
                6 => born_timestamp = value(name, text)?,
                7 => flag = value(name, text)?,
                8 => properties = Some(text),
                9 => reconsume_times = Some(value(name, text)?),
                10 => unit_mode = Some(value(name, text)?),
                11 => max_reconsume_times = Some(value(name, text)?),
                12 => batch = Some(value(name, text)?),
                _ => broker_name = Some(text),
            }
        }
        if let Some(missing) = names[..REQUIRED].get(seen.trailing_ones() as usize) {
            return Err(HeaderError::missing_field(missing));
        }
        Ok(Self {
            producer_group,
            topic: Topic::new(topic),
            default_topic,
            default_topic_queue_nums,
            queue_id,
            sys_flag,
            born_timestamp,
            flag,
            properties,
            reconsume_times,
            unit_mode,
            batch,
            max_reconsume_times,
            broker_name,
        })
    }
}

#[inline(always)]
fn value<'a, T: Deserialize<'a>>(name: &'a str, text: &'a str) -> Result<T, HeaderError> {
    ValueReader::read(name, text, Booleans::Lenient)
}

impl SendMessageHeader {
    /// Reads the header of any send request: the codes 310, 320 and 325 have one-letter names, 10 and 324 long ones.
    pub fn of(request: &Command) -> Result<Self, HeaderError> {
        SendFields::of(request).map(|fields| fields.to_header())
    }

    #[doc(hidden)]
    pub fn fields(&self) -> SendFields<'_> {
        SendFields {
            producer_group: self.producer_group.as_str(),
            topic: self.topic.clone(),
            default_topic: self.default_topic.as_str(),
            default_topic_queue_nums: self.default_topic_queue_nums,
            queue_id: self.queue_id,
            sys_flag: self.sys_flag,
            born_timestamp: self.born_timestamp,
            flag: self.flag,
            properties: self.properties.as_deref(),
            reconsume_times: self.reconsume_times,
            unit_mode: self.unit_mode,
            batch: self.batch,
            max_reconsume_times: self.max_reconsume_times,
            broker_name: self.broker_name.as_deref(),
        }
    }
}

impl SendFields<'_> {
    pub fn to_header(&self) -> SendMessageHeader {
        SendMessageHeader {
            producer_group: Group::new(self.producer_group),
            topic: self.topic.clone(),
            default_topic: Topic::new(self.default_topic),
            default_topic_queue_nums: self.default_topic_queue_nums,
            queue_id: self.queue_id,
            sys_flag: self.sys_flag,
            born_timestamp: self.born_timestamp,
            flag: self.flag,
            properties: self.properties.map(str::to_owned),
            reconsume_times: self.reconsume_times,
            unit_mode: self.unit_mode,
            batch: self.batch,
            max_reconsume_times: self.max_reconsume_times,
            broker_name: self.broker_name.map(str::to_owned),
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::remoting::header::SendMessageHeaderV2;

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(2000))]

        #[test]
        fn results_and_errors_are_those_of_the_derived_decoders(
            is_short: bool,
            order in Just((0..14).collect::<Vec<usize>>()).prop_shuffle(),
            dropped in 0usize..3,
            changes in proptest::collection::vec((0usize..14, " ?(-?[0-9]{1,11}|true|FALSE|x)? ?"), 0..3),
            added in proptest::option::of(proptest::sample::select([&SHORT[..], &LONG, &["o", ""]].concat())),
        ) {
            let (code, names) = if is_short { (RequestCode::SendMessageV2, SHORT) } else { (RequestCode::SendMessage, LONG) };
            let mut request = Command::request(code);
            for number in &order[dropped..] {
                let changed = changes.iter().find(|(changed, _)| changed == number).map(|(_, text)| text.clone());
                request.ext_fields.table().push(names[*number], &changed.unwrap_or(number.to_string()));
            }
            added.into_iter().for_each(|name| request.ext_fields.table().push(name, "1"));
            let derived = if is_short { request.header::<SendMessageHeaderV2>().map(SendMessageHeader::from) } else { request.header() };
            if let Ok(header) = &derived {
                prop_assert_eq!(&header.fields().to_header(), header);
            }
            prop_assert_eq!(SendMessageHeader::of(&request), derived);
        }
    }
}
