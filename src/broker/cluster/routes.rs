//! Queries the name servers for the route of a topic.

use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::FuturesOrdered;

use super::name_servers::addresses;
use crate::config::BrokerConfig;
use crate::model::Topic;
use crate::remoting::body::TopicRouteData;
use crate::remoting::header::GetRouteInfoRequestHeader;
use crate::remoting::{Client, Command, RequestCode, ResponseCode};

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
    let request = &Command::request(RequestCode::GetRouteinfoByTopic).with_header(&header);
    let call =
        |address: String| async move { (client.call(&address, request.clone(), TIMEOUT).await, address) };
    let mut calls: FuturesOrdered<_> = addresses(config).into_iter().map(call).collect();
    let mut lookup = Lookup::Unavailable;
    while let Some((response, peer)) = calls.next().await {
        match response {
            Ok(response) => match response.response_code() {
                Some(ResponseCode::Success) => return response.json().map_or(Lookup::Invalid, Lookup::Found),
                // A name server that has just started does not know all topics yet.
                Some(ResponseCode::TopicNotExist) => lookup = Lookup::TopicNotExist,
                _ => tracing::debug!(peer, code = response.code, "name server returned no route"),
            },
            Err(error) => tracing::debug!(peer, %error, "name server is unreachable"),
        }
    }
    lookup
}
