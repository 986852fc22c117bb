//! The lists of topics and consumer groups, which each identity caches.

use std::collections::{BTreeMap, BTreeSet};

use quorate_base::model::{Group, Perm, Topic};
use quorate_protocol::remoting::body::{ConsumeStats, TopicSummaryTable};
use serde::Serialize;

use super::listing::{Row, SortKey};

pub(super) struct TopicTable {
    pub(super) rows: Vec<TopicRow>,
    pub(super) warnings: Vec<String>,
}

#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct TopicRow {
    pub(super) name: Topic,
    pub(super) system: bool,
    pub(super) broker_names: Vec<String>,
    pub(super) queues: u32,
    pub(super) perm: Perm,
    /// The attribute `message.type` in the first broker group.
    pub(super) message_type: Option<String>,
    /// Absent, like the rate, unless every broker group reports it.
    pub(super) messages: Option<u64>,
    pub(super) send_rate: Option<f64>,
}

impl Row for TopicRow {
    const SORT_KEYS: &'static [SortKey<Self>] = &[
        ("messages", |row| row.messages.unwrap_or(0) as f64),
        ("sendRate", |row| row.send_rate.unwrap_or(0.0)),
    ];

    fn name(&self) -> &str {
        self.name.as_str()
    }

    fn is_system(&self) -> bool {
        self.system
    }
}

/// The topic summaries with redelivery counts, by broker group.
#[derive(Default)]
pub(super) struct RedeliveryTable {
    pub(super) by_group: BTreeMap<String, TopicSummaryTable>,
    pub(super) warnings: Vec<String>,
}

/// The sum of a group's progress over several queues.
#[derive(Debug, Default, Clone, Copy, Serialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Progress {
    pub(super) lag: i64,
    pub(super) consume_rate: f64,
}

impl Progress {
    pub(super) fn of<'a>(all: impl IntoIterator<Item = &'a ConsumeStats>) -> Self {
        let mut sum = Self::default();
        for stats in all {
            sum.consume_rate += stats.consume_tps;
            for offsets in stats.offset_table.values() {
                sum.lag += (offsets.broker_offset - offsets.consumer_offset).max(0);
            }
        }
        sum
    }
}

pub(super) struct GroupTable {
    pub(super) rows: Vec<GroupRow>,
    pub(super) warnings: Vec<String>,
}

#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct GroupRow {
    pub(super) name: Group,
    pub(super) system: bool,
    /// The topics in which it has offsets, without retry topics.
    pub(super) topics: BTreeSet<Topic>,
    #[serde(flatten)]
    pub(super) progress: Progress,
    /// The highest count in one broker group. Absent, like the age, if a broker does not report it.
    pub(super) clients: Option<usize>,
    pub(super) lag_age_ms: Option<i64>,
    pub(super) paused: BTreeSet<Topic>,
    /// The figures omit a broker group.
    pub(super) is_partial: bool,
}

impl Row for GroupRow {
    const SORT_KEYS: &'static [SortKey<Self>] = &[
        ("lag", |row| row.progress.lag as f64),
        ("consumeRate", |row| row.progress.consume_rate),
        ("lagAgeMs", |row| row.lag_age_ms.unwrap_or(0) as f64),
    ];

    fn name(&self) -> &str {
        self.name.as_str()
    }

    fn is_system(&self) -> bool {
        self.system
    }
}
