//! REGISTER_BROKER (103), UNREGISTER_BROKER (104), GET_BROKER_CLUSTER_INFO (106), WIPE_WRITE_PERM_OF_BROKER (205),
//! QUERY_DATA_VERSION (322), ADD_WRITE_PERM_OF_BROKER (327), GET_BROKER_MEMBER_GROUP (901), BROKER_HEARTBEAT (904).

use quorate_base::model::DataVersion;
use quorate_protocol::remoting::body::{
    GetBrokerMemberGroupResponseBody, RegisterBrokerBody, TopicConfigAndMappingSerializeWrapper,
    TopicConfigSerializeWrapper,
};
use quorate_protocol::remoting::header::{
    AddWritePermOfBrokerResponseHeader, BrokerHeartbeatRequestHeader, BrokerNameRequestHeader, ELECTION_MS,
    GROUP_INCARNATION, GetBrokerMemberGroupRequestHeader, QUORUM, QueryDataVersionRequestHeader,
    QueryDataVersionResponseHeader, RegisterBrokerRequestHeader, SUPERSEDED_INCARNATION,
    UnregisterBrokerRequestHeader, WITH_DOWN_GROUPS, WipeWritePermOfBrokerResponseHeader,
};
use quorate_protocol::remoting::{Command, json, version};

use super::{Refusal, Result, success};
use crate::routes::{Election, Member, Registration, RouteTable, Sender};

/// The first byte of every zlib stream, and of no JSON document.
const ZLIB: u8 = 0x78;

/// Returns whether the body of a registration is compressed. 5.x brokers compress without saying so in the header.
pub(crate) fn is_compressed(request: &Command) -> bool {
    let first = request.body.slices().first().and_then(|bytes| bytes.first());
    request.ext_fields.is_true("compressed") || first == Some(&ZLIB)
}

/// Reads a registration. Takes long if the broker has many topics.
pub(crate) fn registration(
    request: &Command,
    (connection, sender): (u64, Sender),
    now_ms: i64,
    replaces_topics: bool,
    meter: json::Meter<'_>,
) -> std::result::Result<Registration, Refusal> {
    let header: RegisterBrokerRequestHeader = request.header()?;
    let body = request.body.to_bytes();
    let crc = header.body_crc32.unwrap_or(0);
    if crc != 0 && i64::from(crc) != i64::from(crc32fast::hash(&body) & 0x7fff_ffff) {
        return Err(Refusal::Crc);
    }
    let (table, filter_servers) = if body.is_empty() {
        (TopicConfigAndMappingSerializeWrapper::default(), Some(Vec::new()))
    } else if request.version < version::V3_0_11 {
        let old: TopicConfigSerializeWrapper = json::from_slice_metered(&body, meter)?;
        let table = TopicConfigAndMappingSerializeWrapper {
            data_version: old.data_version,
            topic_config_table: old.topic_config_table,
            ..TopicConfigAndMappingSerializeWrapper::default()
        };
        (table, None)
    } else {
        let body = if is_compressed(request) {
            RegisterBrokerBody::decompress_metered(&body, request.version, meter)?
        } else {
            json::from_slice_metered(&body, meter)?
        };
        (body.topic_config_serialize_wrapper, Some(body.filter_server_list))
    };
    let number = |field| request.ext_fields.get(field)?.parse::<u32>().ok();
    let election = number(QUORUM).zip(number(ELECTION_MS));
    Ok(Registration {
        sender,
        election: election.map(|(quorum, ms)| Election { quorum: quorum as usize, limit_ms: ms.into() }),
        member: Member { cluster: header.cluster_name, address: header.broker_addr },
        broker_name: header.broker_name,
        broker_id: header.broker_id,
        ha_address: header.ha_server_addr,
        zone_name: header.zone_name,
        incarnation: request.ext_fields.get(GROUP_INCARNATION).map(str::to_owned),
        superseded: request.ext_fields.get(SUPERSEDED_INCARNATION).map(str::to_owned),
        silence_ms: header.heartbeat_timeout_millis,
        enable_acting_master: header.enable_acting_master,
        table,
        filter_servers,
        connection,
        now_ms,
        replaces_topics,
    })
}

/// Reads whose leave an UNREGISTER_BROKER asks for.
pub(crate) fn leave(request: &Command) -> std::result::Result<(String, Member), Refusal> {
    let header: UnregisterBrokerRequestHeader = request.header()?;
    Ok((header.broker_name, Member { cluster: header.cluster_name, address: header.broker_addr }))
}

pub(crate) fn heartbeat(routes: &mut RouteTable, request: &Command, now_ms: i64) -> Result {
    let header: BrokerHeartbeatRequestHeader = request.header()?;
    routes.heard_of(&Member { cluster: header.cluster_name, address: header.broker_addr }, now_ms);
    Ok(success())
}

pub(crate) fn data_version(routes: &mut RouteTable, request: &Command, now_ms: i64) -> Result {
    let header: QueryDataVersionRequestHeader = request.header()?;
    let asked: DataVersion = request.json()?;
    let member = Member { cluster: header.cluster_name, address: header.broker_addr };
    routes.heard_of(&member, now_ms);
    let known = routes.data_version(&member);
    let response = success().with_header(&QueryDataVersionResponseHeader { changed: known != Some(asked) });
    Ok(match known {
        Some(known) => response.with_json(&known),
        None => response,
    })
}

pub(crate) fn clusters(routes: &RouteTable, request: &Command) -> Command {
    let mut info = routes.cluster_info();
    if request.ext_fields.is_true(WITH_DOWN_GROUPS) {
        routes.add_down_groups(&mut info);
    }
    success().with_json(&info)
}

pub(crate) fn members(routes: &RouteTable, request: &Command) -> Result {
    let header: GetBrokerMemberGroupRequestHeader = request.header()?;
    let group = routes.member_group(&header.cluster_name, &header.broker_name);
    Ok(success().with_json(&GetBrokerMemberGroupResponseBody { broker_member_group: Some(group) }))
}

pub(crate) fn wipe_write_perm(routes: &mut RouteTable, request: &Command) -> Result {
    let header: BrokerNameRequestHeader = request.header()?;
    let wipe_topic_count = routes.wipe_write_perm(&header.broker_name);
    Ok(success().with_header(&WipeWritePermOfBrokerResponseHeader { wipe_topic_count }))
}

pub(crate) fn add_write_perm(routes: &mut RouteTable, request: &Command) -> Result {
    let header: BrokerNameRequestHeader = request.header()?;
    let add_topic_count = routes.add_write_perm(&header.broker_name);
    Ok(success().with_header(&AddWritePermOfBrokerResponseHeader { add_topic_count }))
}
