//! The consumer groups that have dead letters, the dead letters of one group, and their redelivery.

use std::num::NonZeroU32;
use std::time::Duration;

use axum::http::StatusCode;
use futures_util::future::{join_all, try_join_all};
use quorate_base::model::{Group, Topic};
use quorate_client::request;
use quorate_protocol::remoting::ResponseCode;
use quorate_protocol::remoting::body::REDELIVERIES;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::call::{Call, incomplete};
use super::error::{Error, Result};
use super::listing::{Listing, Row, SortKey};
use super::messages::{self, Search};
use super::tables::{RedeliveryTable, TopicRow};
use super::topics;
use crate::client::{Session, is_refused};
use crate::ops::dead_letters::{self, Selection, has_copy};

const IDS_MAX: usize = 1000;
/// How long the list reuses the counts of redeliveries, for which brokers read dead letters.
const REDELIVERIES_AGE_MAX: Duration = Duration::from_secs(15);

#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
struct GroupRow {
    name: String,
    /// Includes the redelivered ones, which stay until they expire.
    messages: Option<u64>,
    send_rate: Option<f64>,
    /// The dead letters that were not redelivered. Absent if a broker does not count them.
    waiting: Option<u64>,
    /// Whether `waiting` includes old dead letters that a broker has not examined.
    waiting_is_upper_bound: bool,
}

impl Row for GroupRow {
    const SORT_KEYS: &'static [SortKey<Self>] = &[
        ("messages", |row| row.messages.unwrap_or(0) as f64),
        ("sendRate", |row| row.send_rate.unwrap_or(0.0)),
        ("waiting", |row| row.waiting.or(row.messages).unwrap_or(0) as f64),
    ];

    fn name(&self) -> &str {
        &self.name
    }
}

pub(super) async fn list(call: &mut Call, listing: Listing) -> Result<Value> {
    let prefix = Topic::dlq_of(&Group::new(""));
    let table = topics::table(call).await?;
    let counts =
        call.identity.redeliveries.get(REDELIVERIES_AGE_MAX, load_counts(&call.identity.session)).await?;
    call.warnings.extend(counts.warnings.iter().cloned());
    let rows = table.rows.iter().filter_map(|topic| {
        let name = topic.name.as_str().strip_prefix(prefix.as_str())?.to_owned();
        let waiting = waiting(topic, &counts);
        Some(GroupRow {
            name,
            messages: topic.messages,
            send_rate: topic.send_rate,
            waiting: waiting.map(|(count, _)| count),
            waiting_is_upper_bound: waiting.is_some_and(|(_, is_upper_bound)| is_upper_bound),
        })
    });
    listing.page(&rows.collect::<Vec<_>>())
}

async fn load_counts(session: &Session) -> Result<RedeliveryTable> {
    let request = request::get_topic_summaries().with_field(REDELIVERIES, "true");
    let groups = session.broker_groups(None).await?;
    let responses = join_all(groups.iter().map(|group| session.read_group(group, &request)));
    let mut table = RedeliveryTable::default();
    for (group, response) in groups.iter().zip(responses.await) {
        let name = &group.broker_name;
        match response {
            Ok(summaries) => drop(table.by_group.insert(name.clone(), summaries)),
            Err(error) if is_refused(&error, ResponseCode::RequestCodeNotSupported) => {}
            Err(error) => table.warnings.push(format!("{name}: cannot count redeliveries: {error:#}")),
        }
    }
    Ok(table)
}

/// Returns the number of dead letters that were not redelivered, and whether it is only an upper bound.
fn waiting(topic: &TopicRow, counts: &RedeliveryTable) -> Option<(u64, bool)> {
    let (mut waiting, mut is_upper_bound) = (topic.messages?, false);
    for broker_name in &topic.broker_names {
        let Some(summary) = counts.by_group.get(broker_name)?.topics.get(&topic.name) else { continue };
        waiting = waiting.saturating_sub(summary.redelivered?);
        is_upper_bound |= summary.is_partial;
    }
    Some((waiting, is_upper_bound))
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct OfGroup {
    group: Group,
    limit: Option<usize>,
    cursor: Option<String>,
}

/// Returns a page of dead letters, newest first, and whether each was redelivered.
pub(super) async fn of_group(call: &mut Call, OfGroup { group, limit, cursor }: OfGroup) -> Result<Value> {
    let session = call.session();
    let search = Search { limit, cursor, ..Search::all(Topic::dlq_of(&group)) };
    let mut page = match messages::by_time(call, &search).await {
        Err(error) if error.status == StatusCode::NOT_FOUND => Default::default(),
        page => page?,
    };
    try_join_all(page.items.iter_mut().map(async |message| {
        if let Some(brokers) = &message.brokers {
            message.redelivered = Some(has_copy(&session, brokers, &group, &message.stored).await?);
        }
        anyhow::Ok(())
    }))
    .await?;
    Ok(json!(page))
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Redeliver {
    group: Group,
    #[serde(default)]
    ids: Vec<String>,
    /// Explicit, so that a script with an empty selection does not redeliver everything.
    #[serde(default)]
    all: bool,
    /// Messages per second.
    rate: Option<NonZeroU32>,
}

pub(super) async fn redeliver(
    call: &mut Call,
    Redeliver { group, ids, all, rate }: Redeliver,
) -> Result<Value> {
    let selection = match (all, ids.len()) {
        (true, 0) => Selection::Time { begin: None, end: None },
        (false, 1..=IDS_MAX) => Selection::Ids(ids),
        _ => return Err(Error::bad_request(format!("give either 1 to {IDS_MAX} ids, or \"all\": true"))),
    };
    let result = dead_letters::redeliver(&call.session(), &group, &selection, rate, |_, _| {}).await?;
    incomplete(&result.failures, format!("redelivered {} messages", result.redelivered))?;
    Ok(json!({
        "redelivered": result.redelivered, "alreadyRedelivered": result.already_redelivered,
        "discarded": result.discarded,
    }))
}
