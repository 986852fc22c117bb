//! One request of a plan, and the difference that it makes.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::Arc;

use anyhow::Result;
use quorate_base::model::attributes::{self, Attribute, Attributes};
use quorate_base::model::quota::QuotaChange;
use quorate_base::model::{Group, SubscriptionGroupConfig, Topic, TopicConfig};
use serde::{Serialize, Serializer};
use serde_json::Value;

use super::{Invalid, Target};
use crate::ops::access;
use crate::ops::catalog::Kind;

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "camelCase")]
pub(crate) enum Action {
    Create,
    Update,
    Delete,
    /// The request is known to change nothing.
    Keep,
}

impl Action {
    pub(super) fn of_put(exists: bool, fields: &[Field]) -> Self {
        match (exists, fields.is_empty()) {
            (false, _) => Self::Create,
            (true, false) => Self::Update,
            (true, true) => Self::Keep,
        }
    }

    pub(crate) fn verb(self) -> &'static str {
        match self {
            Self::Create => "create",
            Self::Update => "update",
            Self::Delete => "delete",
            Self::Keep => "keep",
        }
    }
}

/// The attributes of a configuration are changes here, such as `+message.type`.
#[derive(Debug, Clone, PartialEq)]
pub(crate) enum Operation {
    PutTopic(TopicConfig),
    /// The queue layout of an ordered topic, on the name servers. `None` deletes it.
    PutLayout(Topic, Option<String>),
    PutConsumerGroup(Box<SubscriptionGroupConfig>),
    DeleteTopic(Topic),
    DeleteConsumerGroup {
        group: Group,
        clean_offsets: bool,
    },
    Access(access::Change),
    Quota(QuotaChange),
}

/// A value that changes. `null` stands for one that is absent or unknown.
#[derive(Debug, Clone, PartialEq, Serialize)]
pub(crate) struct Field {
    pub(crate) name: String,
    pub(crate) from: Value,
    pub(crate) to: Value,
}

#[derive(Debug, Serialize)]
pub(crate) struct Step {
    pub(crate) action: Action,
    pub(crate) kind: Kind,
    pub(crate) name: String,
    #[serde(rename = "brokerNames", serialize_with = "names")]
    pub(crate) targets: Vec<Arc<Target>>,
    pub(crate) fields: Vec<Field>,
    #[serde(skip)]
    pub(crate) operation: Operation,
}

fn names<S: Serializer>(targets: &[Arc<Target>], serializer: S) -> Result<S::Ok, S::Error> {
    serializer.collect_seq(targets.iter().map(|target| &target.name))
}

impl Step {
    pub(super) fn is_like(&self, other: &Self) -> bool {
        (self.action, &self.fields, &self.operation) == (other.action, &other.fields, &other.operation)
    }
}

/// Continues the verb of the action.
impl fmt::Display for Step {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let places = match self.operation {
            Operation::PutLayout(..) => vec!["the name servers"],
            _ => self.targets.iter().map(|target| target.name.as_str()).collect(),
        };
        write!(f, "{} {} on {}", self.kind.name(), self.name, places.join(", "))?;
        let text = |value: &Value| match value {
            Value::Null => "none".to_owned(),
            Value::String(text) => text.clone(),
            value => value.to_string(),
        };
        for (at, Field { name, from, to }) in self.fields.iter().enumerate() {
            write!(f, "{} {name} ", if at == 0 { ":" } else { "," })?;
            if !from.is_null() {
                write!(f, "{} -> ", text(from))?;
            }
            f.write_str(&text(to))?;
        }
        Ok(())
    }
}

/// Returns the values that differ between two maps.
pub(super) fn differences(from: &BTreeMap<String, Value>, to: &BTreeMap<String, Value>) -> Vec<Field> {
    let field = |name: &String| {
        let [from, to] = [from, to].map(|values| values.get(name).cloned().unwrap_or_default());
        (from != to).then(|| Field { name: name.clone(), from, to })
    };
    BTreeSet::from_iter(from.keys().chain(to.keys())).into_iter().filter_map(field).collect()
}

/// Returns the fields and attributes in which `wanted` differs from `found`. For a new item, these are those that differ from `usual`.
pub(super) fn config_differences<C: Serialize>(
    found: Option<&C>,
    wanted: &C,
    usual: &C,
) -> Result<Vec<Field>> {
    let values = |config: &C| -> Result<BTreeMap<String, Value>> {
        let mut values: BTreeMap<String, Value> = serde_json::from_value(serde_json::to_value(config)?)?;
        if let Some(Value::Object(attributes)) = values.remove("attributes") {
            values.extend(attributes);
        }
        Ok(values)
    };
    let mut fields = differences(&values(found.unwrap_or(usual))?, &values(wanted)?);
    fields.iter_mut().filter(|_| found.is_none()).for_each(|field| field.from = Value::Null);
    Ok(fields)
}

/// Returns `base` with `changes`: `-key` removes an attribute, and `+key` or `key` sets one.
pub(super) fn patched(base: &Attributes, changes: &Attributes) -> Attributes {
    let mut result = base.clone();
    for (key, value) in changes {
        match key.strip_prefix('-') {
            Some(key) => result.remove(key),
            None => result.insert(key.strip_prefix('+').unwrap_or(key).to_owned(), value.clone()),
        };
    }
    result
}

/// Rejects the removal of an attribute that no broker group has, which is probably misspelt.
pub(super) fn check_removals<'a>(
    changes: &Attributes,
    found: impl Iterator<Item = &'a Attributes> + Clone,
) -> Result<()> {
    let mut removed = changes.keys().filter_map(|key| key.strip_prefix('-'));
    match removed.find(|key| found.clone().all(|attributes| !attributes.contains_key(*key))) {
        Some(key) => Err(Invalid::Value(format!("attempt to delete a nonexistent key: {key}")).into()),
        None => Ok(()),
    }
}

/// Returns the `+key` and `-key` changes that turn `found` into `wanted`, if a broker would accept them.
pub(super) fn attribute_changes(
    known: &[Attribute],
    found: Option<&Attributes>,
    wanted: &Attributes,
    subject: &str,
) -> Result<Attributes> {
    let set = wanted.iter().filter(|(key, value)| found.and_then(|found| found.get(*key)) != Some(*value));
    let removed = found.into_iter().flat_map(BTreeMap::keys).filter(|key| !wanted.contains_key(*key));
    let set = set.map(|(key, value)| (format!("+{key}"), value.clone()));
    let changes: Attributes = set.chain(removed.map(|key| (format!("-{key}"), String::new()))).collect();
    for (key, value) in &changes {
        attributes::alter(known, found, &[(key.clone(), value.clone())].into())
            .map_err(|reason| Invalid::Value(format!("attribute {} of {subject}: {reason}", &key[1..])))?;
    }
    Ok(changes)
}
