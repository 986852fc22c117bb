//! Adds the messages that followers deliver to the leader's consume rates.
//!
//! Tools query only the leader, but a consumer may read from any replica. A follower that does not respond counts as idle.

use std::collections::HashMap;
use std::time::Duration;

use quorate_base::model::{Group, Topic};
use quorate_client::{Servers, request};
use quorate_protocol::remoting::Client;
use quorate_protocol::remoting::body::{BrokerStatsData, BrokerStatsItem};
use quorate_protocol::remoting::header::ViewBrokerStatsDataRequestHeader;
use serde::de::DeserializeOwned;

use crate::context::Context;

/// Ext field by which the leader requests a statistic of the receiver alone.
pub(crate) const LOCAL_ONLY: &str = "quorateLocalOnly";
/// The name of the statistic that lists the nonzero consume rates of one group, or of all groups if the key is empty.
pub(crate) const CONSUME_RATES: &str = "QUORATE_CONSUME_RATES";
/// The name of the statistic that lists how far one group has pulled, or all groups if the key is empty.
pub(crate) const PULL_POSITIONS: &str = "QUORATE_PULL_POSITIONS";
/// The name under which a replica reports the reads that its quotas have delayed.
pub(crate) const DELAYED_READS: &str = "QUORATE_DELAYED_READS";
/// The name under which a replica reports the requests that it has rejected.
pub(crate) const REFUSALS: &str = "QUORATE_REFUSALS";
/// Statistics of one consumer group. Broker-wide statistics describe one replica.
const OF_GROUP: [&str; 4] = ["GROUP_GET_NUMS", "GROUP_GET_SIZE", "QUEUE_GET_NUMS", "QUEUE_GET_SIZE"];
/// Tools wait 3 s or more for the leader's response.
const TIMEOUT: Duration = Duration::from_secs(1);
/// A follower that has been silent for longer is not asked, so that it does not delay each report.
const SILENCE_MAX_MS: u64 = 2_000;

/// Messages per second, by consumer group and topic.
pub(crate) type Rates = HashMap<(Group, Topic), f64>;

/// Returns the followers' total rates for one group or for all.
pub(crate) async fn rates(context: &Context, replicas: &Client, group: Option<&Group>) -> Rates {
    let lists: Vec<Vec<(Group, Topic, f64)>> =
        ask(context, replicas, CONSUME_RATES, group.map_or("", Group::as_str)).await;
    let mut rates = Rates::new();
    for (group, topic, rate) in lists.into_iter().flatten() {
        *rates.entry((group, topic)).or_default() += rate;
    }
    rates
}

/// Returns the sum of this replica's statistic and, if it is the leader and the statistic counts a group's reads, the followers'.
pub(crate) async fn add_to(
    own: Option<BrokerStatsData>,
    context: &Context,
    replicas: &Client,
    (name, key): (&str, &str),
) -> Option<BrokerStatsData> {
    if !OF_GROUP.contains(&name) {
        return own;
    }
    let others: Vec<BrokerStatsData> = ask(context, replicas, name, key).await;
    own.into_iter().chain(others).reduce(|first, second| BrokerStatsData {
        stats_day: add(first.stats_day, second.stats_day),
        stats_hour: add(first.stats_hour, second.stats_hour),
        stats_minute: add(first.stats_minute, second.stats_minute),
    })
}

fn add(first: BrokerStatsItem, second: BrokerStatsItem) -> BrokerStatsItem {
    let events = |item: BrokerStatsItem| if item.avgpt > 0.0 { item.sum as f64 / item.avgpt } else { 0.0 };
    let (sum, events) = (first.sum.saturating_add(second.sum), events(first) + events(second));
    BrokerStatsItem {
        sum,
        tps: first.tps + second.tps,
        avgpt: if events > 0.0 { sum as f64 / events } else { 0.0 },
    }
}

/// Returns the successful responses of the followers. Only a leader knows when they last responded, so other replicas ask nobody.
pub(crate) async fn ask<T: DeserializeOwned>(
    context: &Context,
    replicas: &Client,
    name: &str,
    key: &str,
) -> Vec<T> {
    let Some(status) = context.replication.status() else { return Vec::new() };
    let followers = status
        .members
        .iter()
        .filter(|member| member.id != status.id && !context.replication.is_standby(member.id));
    let responsive = followers.filter(|member| member.heard_ms.is_some_and(|ms| ms <= SILENCE_MAX_MS));
    let addresses: Vec<_> = responsive.filter_map(|member| member.client_address.clone()).collect();
    ask_at(&addresses, replicas, name, key).await
}

/// Like [`ask`], but a follower asks all other replicas.
pub(crate) async fn ask_others<T: DeserializeOwned>(
    context: &Context,
    replicas: &Client,
    name: &str,
    key: &str,
) -> Vec<T> {
    if context.leads() {
        ask(context, replicas, name, key).await
    } else {
        ask_at(&context.other_replicas(), replicas, name, key).await
    }
}

async fn ask_at<T: DeserializeOwned>(
    addresses: &[String],
    replicas: &Client,
    name: &str,
    key: &str,
) -> Vec<T> {
    let header = ViewBrokerStatsDataRequestHeader { stats_name: name.to_owned(), stats_key: key.to_owned() };
    let request = request::view_broker_stats_data(&header).with_field(LOCAL_ONLY, "true");
    Servers::new(replicas, addresses.to_vec(), TIMEOUT).all(&request.expecting()).values().await
}
