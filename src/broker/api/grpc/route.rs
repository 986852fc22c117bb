//! QueryRoute and QueryAssignment.
//!
//! Any replica serves any call, so each group appears once, under broker ID 0, whichever member leads it.

use std::net::IpAddr;

use futures_util::future::join_all;
use prost::Message as _;
use quorate_base::model::Group;
use quorate_grpc::Status;
use quorate_grpc::pb::{self, AddressScheme, Code, MessageType, Permission};

use super::call::Call;
use super::topic::{self, Freshness};
use crate::cluster::route_cache::{GroupQueues, Route};

/// Each queue of a response repeats the endpoints.
const ENDPOINTS_BYTES_MAX: usize = 1024;
/// The languages of the SDKs that cannot use several addresses. The Node.js SDK sends `HTTP`.
const SINGLE_ADDRESS_LANGUAGES: [&str; 3] = ["HTTP", "NODE_JS", "DOTNET"];
/// Older SDKs reject a route with a type that they do not know, so only a priority topic lists `PRIORITY`.
const COMMON_TYPES: [MessageType; 4] =
    [MessageType::Normal, MessageType::Fifo, MessageType::Delay, MessageType::Transaction];

pub(super) async fn query_route(
    call: &Call,
    request: pb::QueryRouteRequest,
) -> Result<pb::QueryRouteResponse, Status> {
    let topic = topic::named(request.topic.as_ref())?;
    let requested = requested_endpoints(call, request.endpoints)?;
    let routed = topic::find(call, &topic, Freshness::Current).await?;
    let mut types = Vec::from_iter(routed.message_type);
    if types.is_empty() || !call.context().config().enable_topic_message_type_check {
        types.extend(COMMON_TYPES.into_iter().filter(|common| Some(*common) != routed.message_type));
    }
    let types: Vec<i32> = types.into_iter().map(i32::from).collect();
    let mut message_queues = Vec::new();
    for (group, broker) in brokers(call, &routed.route, &requested).await {
        // SDKs reject an empty route as unknown, so a group without permissions still lists a queue.
        for id in 0..group.readable().max(group.writable()).max(1) {
            message_queues.push(pb::MessageQueue {
                topic: request.topic.clone(),
                id: id.cast_signed(),
                permission: permission(group, id).into(),
                broker: Some(broker.clone()),
                accept_message_types: types.clone(),
            });
        }
    }
    Ok(pb::QueryRouteResponse { status: Status::ok(), message_queues })
}

/// All consumers share all queues: each group as a whole (ID -1), or each of its queues for an orderly consumer group.
pub(super) async fn query_assignment(
    call: &Call,
    request: pb::QueryAssignmentRequest,
) -> Result<pb::QueryAssignmentResponse, Status> {
    let topic = topic::named(request.topic.as_ref())?;
    let consumer_group = Group::new(request.group.as_ref().map_or("", |group| group.name.as_str()));
    consumer_group.check().map_err(|error| Status::new(Code::IllegalConsumerGroup, error.to_string()))?;
    let requested = requested_endpoints(call, request.endpoints)?;
    let routed = topic::find(call, &topic, Freshness::Cached).await?;
    let is_orderly = call
        .context()
        .known_group(&consumer_group)
        .is_some_and(|config| config.consume_message_orderly && !routed.is_lite_for(&topic, &config));
    let mut assignments = Vec::new();
    for (group, broker) in brokers(call, &routed.route, &requested).await {
        let ids = match group.readable() {
            0 => continue,
            queues if is_orderly => 0..queues.cast_signed(),
            _ => -1..0,
        };
        assignments.extend(ids.map(|id| pb::Assignment {
            message_queue: Some(pb::MessageQueue {
                topic: request.topic.clone(),
                id,
                permission: permission(group, 0).into(),
                broker: Some(broker.clone()),
                accept_message_types: Vec::new(),
            }),
        }));
    }
    if assignments.is_empty() {
        return Err(Status::new(
            Code::Forbidden,
            format!("topic {topic} has no readable queue; check its perm"),
        ));
    }
    Ok(pb::QueryAssignmentResponse { status: Status::ok(), assignments })
}

fn permission(group: &GroupQueues, id: u32) -> Permission {
    match (id < group.readable(), id < group.writable()) {
        (true, true) => Permission::ReadWrite,
        (true, false) => Permission::Read,
        (false, true) => Permission::Write,
        (false, false) => Permission::None,
    }
}

/// Returns the endpoints that the client was configured with, or else the address that it has connected to.
fn requested_endpoints(call: &Call, endpoints: Option<pb::Endpoints>) -> Result<pb::Endpoints, Status> {
    let Some(endpoints) = endpoints.filter(|endpoints| !endpoints.addresses.is_empty()) else {
        let local = call.peer.connection().local();
        return Ok(endpoints_of(vec![(local.ip().to_canonical().to_string(), local.port())]));
    };
    match endpoints.encoded_len() {
        bytes if bytes > ENDPOINTS_BYTES_MAX => Err(Status::new(
            Code::IllegalAccessPoint,
            format!("the endpoints are {bytes} bytes, but the limit is {ENDPOINTS_BYTES_MAX}"),
        )),
        _ => Ok(endpoints),
    }
}

/// Returns each group of a route with the endpoints at which clients shall reach it.
async fn brokers<'a>(
    call: &Call,
    route: &'a Route,
    requested: &pb::Endpoints,
) -> Vec<(&'a GroupQueues, pb::Broker)> {
    let lists_replicas = call.context().config().grpc_route_lists_replicas;
    let mut lookups = Vec::new();
    for group in &route.groups {
        lookups.push(async move {
            let listed = if lists_replicas { live_replicas(call, group).await } else { None };
            let endpoints = Some(listed.unwrap_or_else(|| requested.clone()));
            (group, pb::Broker { name: group.name.clone(), id: 0, endpoints })
        });
    }
    join_all(lookups).await
}

/// Returns the gRPC addresses of the members that respond, in a fixed order. A client that can use only one gets the leader's.
async fn live_replicas(call: &Call, group: &GroupQueues) -> Option<pb::Endpoints> {
    let mut addresses = call.broker.remote_groups.grpc_addresses(&group.addresses).await;
    // An endpoint has one scheme, and SDKs accept only one host name.
    let first = scheme_of(&addresses.first()?.0);
    addresses.retain(|(host, _)| scheme_of(host) == first);
    if first == AddressScheme::DomainName || SINGLE_ADDRESS_LANGUAGES.contains(&call.metadata.language()) {
        addresses.truncate(1);
    }
    addresses.sort();
    addresses.dedup();
    Some(endpoints_of(addresses))
}

fn endpoints_of(addresses: Vec<(String, u16)>) -> pb::Endpoints {
    pb::Endpoints {
        scheme: addresses.first().map_or(AddressScheme::Unspecified, |(host, _)| scheme_of(host)).into(),
        addresses: addresses
            .into_iter()
            .map(|(host, port)| pb::Address { host, port: port.into() })
            .collect(),
    }
}

fn scheme_of(host: &str) -> AddressScheme {
    match host.parse() {
        Ok(IpAddr::V4(_)) => AddressScheme::IPv4,
        Ok(IpAddr::V6(_)) => AddressScheme::IPv6,
        Err(_) => AddressScheme::DomainName,
    }
}
