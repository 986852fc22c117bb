//! Attributes of topics and groups, and their changes: `+key=value` sets one, `-key` takes it away.
//!
//! Source: RocketMQ `AttributeParser`, `AttributeUtil`, `TopicAttributes`, `SubscriptionGroupAttributes`.

use std::collections::{BTreeMap, BTreeSet};

use super::MESSAGE_TYPES;

/// Attributes by name, as they are stored.
pub type Attributes = BTreeMap<String, String>;

/// The type of message that a topic takes.
pub const MESSAGE_TYPE: &str = "message.type";
/// The age at which the messages of a topic expire, if that is earlier than the group's retention.
pub const RETENTION_MS: &str = "retention.ms";
/// How many of 100 pops of a group go by the priorities of a topic.
pub const PRIORITY_FACTOR: &str = "priority.factor";

/// An attribute that is known.
#[derive(Debug)]
pub struct Attribute {
    name: &'static str,
    /// False if it can only be set while the topic or group is made.
    changeable: bool,
    values: Values,
}

#[derive(Debug)]
enum Values {
    OneOf(&'static [&'static str]),
    Number { min: i64, max: i64 },
    Boolean,
    Text,
}

impl Attribute {
    const fn new(name: &'static str, changeable: bool, values: Values) -> Self {
        Self { name, changeable, values }
    }
}

#[rustfmt::skip]
pub const OF_TOPICS: [Attribute; 6] = [
    Attribute::new("queue.type", false, Values::OneOf(&["BatchCQ", "SimpleCQ"])),
    Attribute::new("cleanup.policy", false, Values::OneOf(&["DELETE", "COMPACTION"])),
    Attribute::new(MESSAGE_TYPE, true, Values::OneOf(MESSAGE_TYPES)),
    Attribute::new("reserve.time", true, Values::Number { min: -1, max: i64::MAX }),
    Attribute::new(RETENTION_MS, true, Values::Number { min: 1000, max: i64::MAX }),
    Attribute::new("lite.topic.expiration", true, Values::Number { min: -1, max: 30 * 24 * 60 }),
];

#[rustfmt::skip]
pub const OF_GROUPS: [Attribute; 8] = [
    Attribute::new(PRIORITY_FACTOR, true, Values::Number { min: 0, max: 100 }),
    Attribute::new("lite.bind.topic", true, Values::Text),
    Attribute::new("lite.sub.model", true, Values::OneOf(&["Shared", "Exclusive"])),
    Attribute::new("lite.sub.reset.offset.exclusive", true, Values::Boolean),
    Attribute::new("lite.sub.reset.offset.unsubscribe", true, Values::Boolean),
    Attribute::new("lite.sub.client.quota", true, Values::Number { min: -1, max: i64::MAX }),
    Attribute::new("lite.sub.client.max.event.cnt", true, Values::Number { min: 10, max: i64::MAX }),
    Attribute::new("lite.sub.wildcard", true, Values::Text),
];

/// Values of topics that RocketMQ acts on and this broker does not.
const NOT_BUILT: [(&str, &str); 1] = [("cleanup.policy", "COMPACTION")];

/// Returns the attribute of a topic, with its value, that asks for what is not built.
pub fn not_built(attributes: &Attributes) -> Option<String> {
    let asked =
        NOT_BUILT.iter().find(|(key, value)| attributes.get(*key).is_some_and(|given| given == value));
    asked.map(|(key, value)| format!("{key}={value}"))
}

/// Returns a warning if `changes` set an attribute that has no effect without a tier.
pub fn without_effect(changes: &Attributes) -> Option<String> {
    let hours = changes.get("+reserve.time")?.parse::<i64>().ok().filter(|hours| *hours > 0)?;
    Some(format!(
        "reserve.time={hours} has no effect, because tiered storage is off; messages are deleted after fileReservedTime"
    ))
}

/// Reads changes in the form `+key=value,-key`. The signs stay with the keys.
pub fn parse(text: &str) -> Result<Attributes, String> {
    let mut changes = Attributes::new();
    for change in text.trim_end_matches(',').split(',').filter(|_| !text.is_empty()) {
        let (key, value) = match change.split_once('=') {
            Some((key, value)) if key.contains('+') => (key, value),
            Some((key, _)) => return Err(format!("add/alter attribute format is wrong: {key}")),
            None if change.contains('-') => (change, ""),
            None => return Err(format!("delete attribute format is wrong: {change}")),
        };
        if changes.insert(key.to_owned(), value.to_owned()).is_some() {
            return Err(format!("key duplication: {key}"));
        }
    }
    Ok(changes)
}

/// Returns the attributes after `changes`; `current` is `None` while the topic or group is being made.
pub fn alter(
    known: &[Attribute],
    current: Option<&Attributes>,
    changes: &Attributes,
) -> Result<Attributes, String> {
    let mut altered = current.cloned().unwrap_or_default();
    let mut seen = BTreeSet::new();
    for (signed, value) in changes {
        let mut rest = signed.chars();
        let (sign, key) = (rest.next(), rest.as_str());
        if key.is_empty() || key.contains(['+', '-']) {
            return Err("kv string format wrong.".into());
        }
        if !seen.insert(key) {
            return Err(format!("alter duplication key. key: {key}"));
        }
        let attribute = || {
            let attribute = known.iter().find(|attribute| attribute.name == key);
            attribute.ok_or_else(|| format!("unsupported key: {key}"))
        };
        match (sign, current) {
            (Some('+'), _) => {
                let attribute = attribute()?;
                check_changeable(attribute, current)?;
                check_value(attribute, value)?;
                altered.insert(key.to_owned(), value.clone());
            }
            (_, None) => {
                return Err(format!("only add attribute is supported while creating topic. key: {key}"));
            }
            (Some('-'), Some(current)) => {
                if !current.contains_key(key) {
                    return Err(format!("attempt to delete a nonexistent key: {key}"));
                }
                check_changeable(attribute()?, Some(current))?;
                altered.remove(key);
            }
            _ => return Err(format!("wrong format key: {key}")),
        }
    }
    Ok(altered)
}

fn check_changeable(attribute: &Attribute, current: Option<&Attributes>) -> Result<(), String> {
    if current.is_none() || attribute.changeable {
        return Ok(());
    }
    Err(format!("attempt to update an unchangeable attribute. key: {}", attribute.name))
}

fn check_value(attribute: &Attribute, value: &str) -> Result<(), String> {
    match attribute.values {
        Values::OneOf(values) if !values.contains(&value) => {
            Err(format!("value is not in set: [{}]", values.join(", ")))
        }
        Values::Number { min, max } if !value.parse().is_ok_and(|number| (min..=max).contains(&number)) => {
            Err(format!("value is not in range({min}, {max})"))
        }
        Values::Boolean if !["true", "false"].iter().any(|text| text.eq_ignore_ascii_case(value)) => {
            Err("boolean attribute format is wrong.".into())
        }
        Values::OneOf(_) | Values::Number { .. } | Values::Boolean | Values::Text => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn of(pairs: &[(&str, &str)]) -> Attributes {
        pairs.iter().map(|(key, value)| ((*key).to_owned(), (*value).to_owned())).collect()
    }

    #[test]
    fn changes_are_read_as_java_reads_them() {
        for (text, expected) in [
            ("", Ok(of(&[]))),
            ("+message.type=FIFO", Ok(of(&[("+message.type", "FIFO")]))),
            ("+a=1,-b,+c=x=y,", Ok(of(&[("+a", "1"), ("-b", ""), ("+c", "x=y")]))),
            ("a=1", Err("add/alter attribute format is wrong: a")),
            ("-a=1", Err("add/alter attribute format is wrong: -a")),
            ("+a", Err("delete attribute format is wrong: +a")),
            ("+a=1,,-b", Err("delete attribute format is wrong: ")),
            ("+a=1,+a=2", Err("key duplication: +a")),
        ] {
            assert_eq!(parse(text), expected.map_err(str::to_owned), "{text}");
        }
    }

    #[test]
    fn what_is_not_built_is_known() {
        for (key, value, expected) in [
            ("cleanup.policy", "COMPACTION", Some("cleanup.policy=COMPACTION")),
            ("cleanup.policy", "DELETE", None),
            ("message.type", "LITE", None),
            ("message.type", "FIFO", None),
        ] {
            assert_eq!(not_built(&of(&[(key, value)])).as_deref(), expected, "{key}={value}");
        }
    }

    #[test]
    fn attributes_change_as_far_as_they_may() {
        let current = of(&[("message.type", "FIFO"), ("queue.type", "SimpleCQ")]);
        for (current, changes, expected) in [
            (None, "+message.type=DELAY", Ok(of(&[("message.type", "DELAY")]))),
            (None, "+queue.type=BatchCQ", Ok(of(&[("queue.type", "BatchCQ")]))),
            (
                None,
                "-message.type",
                Err("only add attribute is supported while creating topic. key: message.type"),
            ),
            (
                None,
                "+message.type=ODD",
                Err(
                    "value is not in set: [UNSPECIFIED, NORMAL, FIFO, DELAY, TRANSACTION, PRIORITY, LITE, MIXED]",
                ),
            ),
            (None, "+reserve.time=-2", Err("value is not in range(-1, 9223372036854775807)")),
            (None, "+colour=red", Err("unsupported key: colour")),
            (None, "+a+b=1", Err("kv string format wrong.")),
            (Some(&current), "", Ok(current.clone())),
            (Some(&current), "-message.type", Ok(of(&[("queue.type", "SimpleCQ")]))),
            (
                Some(&current),
                "+message.type=FIFO,-message.type",
                Err("alter duplication key. key: message.type"),
            ),
            (Some(&current), "-reserve.time", Err("attempt to delete a nonexistent key: reserve.time")),
            (
                Some(&current),
                "-queue.type",
                Err("attempt to update an unchangeable attribute. key: queue.type"),
            ),
            (
                Some(&current),
                "+queue.type=BatchCQ",
                Err("attempt to update an unchangeable attribute. key: queue.type"),
            ),
        ] {
            let altered = alter(&OF_TOPICS, current, &parse(changes).unwrap());
            assert_eq!(altered, expected.map_err(str::to_owned), "{changes}");
        }
        let unsigned = of(&[("message.type", "FIFO")]);
        assert!(alter(&OF_TOPICS, Some(&current), &unsigned).is_err());
        let boolean = of(&[("+lite.sub.reset.offset.exclusive", "TRUE")]);
        assert!(alter(&OF_GROUPS, None, &boolean).is_ok());
    }
}
