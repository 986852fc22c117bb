//! Queries the name servers for the route of a topic and the members of a group.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures_util::stream::FuturesOrdered;
use futures_util::{Stream, StreamExt};
use quorate_base::debug;
use quorate_base::model::Topic;
use quorate_config::BrokerConfig;
use quorate_protocol::remoting::body::{ClusterInfo, TopicRouteData};
use quorate_protocol::remoting::header::GetRouteInfoRequestHeader;
use quorate_protocol::remoting::{CallError, Client, Command, RequestCode, ResponseCode};

use super::name_servers::addresses;

/// Clients wait 3 s for an assignment, and the broker may have to query the other replicas too.
const TIMEOUT: Duration = Duration::from_secs(1);

pub(crate) enum Lookup {
    Found(TopicRouteData),
    Invalid,
    TopicNotExist,
    Unavailable,
}

/// Queries all name servers concurrently, so that silent ones cost one timeout. The first in the configured order takes
/// precedence on every broker, because consumers with different routes would get conflicting assignments.
pub(crate) async fn query(client: &Client, config: &BrokerConfig, topic: &Topic) -> Lookup {
    let header = GetRouteInfoRequestHeader { topic: topic.clone(), accept_standard_json_only: true };
    let mut calls =
        call_all(client, config, Command::request(RequestCode::GetRouteinfoByTopic).with_header(&header));
    let mut lookup = Lookup::Unavailable;
    while let Some((response, peer)) = calls.next().await {
        match response {
            Ok(response) => match response.response_code() {
                Some(ResponseCode::Success) => return response.json().map_or(Lookup::Invalid, Lookup::Found),
                // A name server that has just started does not know all topics yet.
                Some(ResponseCode::TopicNotExist) => lookup = Lookup::TopicNotExist,
                _ => debug!(peer, code = response.code, "name server returned no route"),
            },
            Err(error) => debug!(peer, %error, "name server is unreachable"),
        }
    }
    lookup
}

/// Returns the addresses of a group by broker ID, or `None` if no name server responds.
pub(super) async fn members(
    client: &Client,
    config: &BrokerConfig,
    group: &str,
) -> Option<BTreeMap<i64, String>> {
    let mut calls = call_all(client, config, Command::request(RequestCode::GetBrokerClusterInfo));
    let mut members = None;
    while let Some((response, _)) = calls.next().await {
        let Some(mut cluster) = response.ok().and_then(|response| response.json::<ClusterInfo>().ok()) else {
            continue;
        };
        match cluster.broker_addr_table.remove(group) {
            Some(group) => return Some(group.broker_addrs),
            None => members = Some(BTreeMap::new()),
        }
    }
    members
}

/// Returns the names of the other broker groups that any name server knows.
pub(super) async fn other_groups(client: &Client, config: &BrokerConfig) -> BTreeSet<String> {
    let mut calls = call_all(client, config, Command::request(RequestCode::GetBrokerClusterInfo));
    let mut names = BTreeSet::new();
    while let Some((response, _)) = calls.next().await {
        let cluster = response.ok().and_then(|response| response.json::<ClusterInfo>().ok());
        names.extend(cluster.into_iter().flat_map(|cluster| cluster.broker_addr_table.into_keys()));
    }
    names.remove(&config.broker_name);
    names
}

/// Sends a request to all name servers, and yields each response with its server's address.
fn call_all<'a>(
    client: &'a Client,
    config: &BrokerConfig,
    request: Command,
) -> impl Stream<Item = (Result<Command, CallError>, String)> + Unpin + Send + use<'a> {
    let call = |address: String| {
        let request = request.clone();
        async move { (client.call(&address, request, TIMEOUT).await, address) }
    };
    addresses(config).into_iter().map(call).collect::<FuturesOrdered<_>>()
}
