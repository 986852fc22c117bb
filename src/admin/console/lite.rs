//! The lite topics of a parent, and those in which a consumer group lags.

use quorate_base::model::{Group, Topic};
use quorate_client::request;
use quorate_protocol::remoting::header::{GetLiteGroupInfoRequestHeader, GetParentTopicInfoRequestHeader};
use serde::Deserialize;
use serde_json::{Value, json};

use super::call::Call;
use super::error::Result;
use super::explain::report;
use crate::client::Problems;
use crate::ops::lite::{GroupLag, ask_each, hosts};

const PAGE: u32 = 50;
const RANKED: u16 = 20;

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Page {
    name: Topic,
    /// The first lite topic.
    from: Option<String>,
}

pub(super) async fn of_parent(call: &mut Call, Page { name, from }: Page) -> Result<Value> {
    let (session, mut problems) = (call.session(), Problems::default());
    let hosts = hosts(&session, &name).await?;
    let header = GetParentTopicInfoRequestHeader { topic: name, list_count: Some(PAGE + 1), list_from: from };
    let parts = ask_each(&session, &hosts, &request::get_parent_topic_info(&header), &mut problems).await;
    report(call, &problems, parts.is_empty())?;
    let rows = parts
        .iter()
        .flat_map(|(broker, part)| part.lite_topics.iter().map(move |(name, it)| (name, broker, it)));
    let mut rows = Vec::from_iter(rows);
    rows.sort_by_key(|(name, broker, _)| (*name, *broker));
    // Several broker groups can have a name, and its rows stay on one page.
    let mut names = rows.chunk_by(|one, other| one.0 == other.0);
    let items = names.by_ref().take(PAGE as usize).flatten().map(|(name, broker, offsets)| {
        json!({
            "name": name, "brokerName": broker, "minOffset": offsets.min_offset, "maxOffset": offsets.max_offset,
            "lastStoredAt": offsets.last_update_timestamp,
        })
    });
    let items = Vec::from_iter(items);
    let total: i64 = parts.iter().map(|(_, part)| i64::from(part.lite_topic_count)).sum();
    Ok(json!({ "total": total, "items": items, "next": names.next().map(|rows| rows[0].0) }))
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Bound {
    name: Group,
    topic: Topic,
}

pub(super) async fn of_group(call: &mut Call, Bound { name, topic }: Bound) -> Result<Value> {
    let (session, mut problems) = (call.session(), Problems::default());
    let header = GetLiteGroupInfoRequestHeader { group: name, lite_topic: None, top_k: Some(RANKED.into()) };
    let hosts = hosts(&session, &topic).await?;
    let parts = ask_each(&session, &hosts, &request::get_lite_group_info(&header), &mut problems).await;
    report(call, &problems, parts.is_empty())?;
    let lag = GroupLag::of(&parts);
    let [largest, oldest] = [&lag.lag_count_top_k, &lag.lag_timestamp_top_k].map(|ranking| {
        Vec::from_iter(ranking.iter().take(RANKED.into()).map(|it| {
            json!({ "name": it.lite_topic, "lag": it.lag_count, "firstStoredAt": it.earliest_unconsumed_timestamp.max(0) })
        }))
    });
    Ok(json!({ "lag": lag.total_lag_count, "largest": largest, "oldest": oldest }))
}
