//! The filters with which the members of a group read a topic, and those that other replicas have announced (`selector_sync.rs`).

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::{Arc, Mutex};

use quorate_base::env::lock;
use quorate_base::filter::is_by_tags;
use quorate_base::model::limits::{Exceeded, Limit};
use quorate_base::model::shares::{Holder, Share, Shares};
use quorate_base::model::{Group, Topic};
use quorate_protocol::remoting::body::SubscriptionData;
use serde::{Deserialize, Serialize};

/// The estimated memory of a selector without its text.
const SELECTOR_BYTES: usize = 96;

/// The text of a filter.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Selector {
    pub(crate) is_sql: bool,
    pub(crate) text: Arc<str>,
}

/// The distinct selectors of a group's members, by topic.
pub(super) type Selectors = BTreeMap<Topic, BTreeSet<Selector>>;
/// All selectors of a group in a topic at one replica. An empty set removes them.
pub(super) type Announced = (Group, Topic, BTreeSet<Selector>);

impl Selector {
    pub(crate) fn new(expression_type: Option<&str>, expression: Option<&str>) -> Self {
        match expression.unwrap_or_default().trim() {
            "" => Self { is_sql: false, text: "*".into() },
            text => Self { is_sql: !is_by_tags(expression_type), text: text.into() },
        }
    }

    pub(crate) fn of(data: &SubscriptionData) -> Self {
        Self::new(data.expression_type.as_deref(), data.sub_string.as_deref())
    }

    pub(crate) fn accepts_all(&self) -> bool {
        !self.is_sql && &*self.text == "*"
    }

    /// Returns the wanted tags, or `None` for SQL92 and for `*`.
    pub(crate) fn tags(&self) -> Option<BTreeSet<&str>> {
        let tags = || self.text.split("||").map(str::trim).filter(|tag| !tag.is_empty()).collect();
        (!self.is_sql && &*self.text != "*").then(tags)
    }

    /// Returns true only if this filter accepts every message that the other accepts.
    pub(crate) fn covers(&self, other: &Self) -> bool {
        self == other
            || (!self.is_sql
                && self.tags().is_none_or(|own| other.tags().is_some_and(|tags| tags.is_subset(&own))))
    }

    pub(super) fn bytes(&self) -> usize {
        SELECTOR_BYTES + self.text.len()
    }
}

/// The selectors of the remoting members at other replicas, by the connection that announces them.
#[derive(Debug)]
pub(crate) struct PeerSelectors {
    table: Mutex<HashMap<u64, Peer>>,
    usage: Shares,
}

type Peer = HashMap<(Group, Topic), (BTreeSet<Selector>, Share)>;

impl PeerSelectors {
    pub(super) fn new(usage: Shares) -> Self {
        Self { table: Mutex::default(), usage }
    }

    /// Fails if an entry does not fit `limit`, after applying the others.
    pub(crate) fn apply(
        &self,
        connection_id: u64,
        changes: Vec<Announced>,
        limit: Limit,
    ) -> Result<(), Exceeded> {
        let (mut table, mut result) = (lock(&self.table), Ok(()));
        for (group, topic, selectors) in changes {
            let bytes = selectors.iter().map(Selector::bytes).sum::<usize>()
                + group.as_str().len()
                + topic.as_str().len();
            let (peer, key) = (table.entry(connection_id).or_default(), (group, topic));
            peer.remove(&key);
            if !selectors.is_empty() {
                let charge = self.usage.take(Holder::SERVER, bytes, limit);
                result = result.and(charge.map(|charge| drop(peer.insert(key, (selectors, charge)))));
            }
        }
        result
    }

    pub(super) fn closed(&self, connection_id: u64) {
        lock(&self.table).remove(&connection_id);
    }

    /// Returns the selectors of a group in a topic, except `known`.
    pub(super) fn others(&self, group: &Group, topic: &Topic, known: Option<&Selector>) -> Vec<Selector> {
        let (table, key) = (lock(&self.table), (group.clone(), topic.clone()));
        let all = table.values().filter_map(|peer| peer.get(&key)).flat_map(|(selectors, _)| selectors);
        all.filter(|selector| Some(*selector) != known).cloned().collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_filter_covers_only_what_it_is_known_to_accept() {
        let (tags, sql) =
            (|text| Selector::new(None, Some(text)), |text| Selector::new(Some("SQL92"), Some(text)));
        for (one, other, covers) in [
            (tags("A || B"), tags("B||A"), true),
            (tags("A||B"), tags("A"), true),
            (tags("A"), tags("A||B"), false),
            (tags("A"), tags(""), false),
            (tags("*"), sql("a > 1"), true),
            (tags("A"), sql("A"), false),
            (sql("a > 1"), sql(" a > 1"), true),
            (sql("a > 1"), tags("A"), false),
        ] {
            assert_eq!(one.covers(&other), covers, "{one:?}, {other:?}");
        }
    }
}
