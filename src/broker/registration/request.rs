//! Encodes REGISTER_BROKER (103) and sends UNREGISTER_BROKER (104). Source: RocketMQ `BrokerOuterAPI`.

use std::time::Duration;

use futures_util::future::join_all;
use quorate_base::model::lineage::Purpose;
use quorate_base::model::{DataVersion, Perm, TopicConfig};
use quorate_client::{NameServers, Request, request};
use quorate_config::{BrokerConfig, Environment};
use quorate_protocol::remoting::body::{RegisterBrokerBody, TopicConfigAndMappingSerializeWrapper};
use quorate_protocol::remoting::header::{
    ELECTION_MS, GROUP_INCARNATION, MIGRATED_TERM, QUORUM, RegisterBrokerRequestHeader,
    SUPERSEDED_INCARNATION, UnregisterBrokerRequestHeader,
};
use quorate_protocol::remoting::{Client, json};
use tracing::warn;

use super::identity::Identity;
use crate::context::Context;

/// A larger registration is compressed. Name servers accept frames of 16 MiB, which is about 75,000 topics.
const PLAIN_BYTES_MAX: usize = 8 << 20;
/// Routes wait at least this long for an election, which needs three syncs in series.
const ELECTION_MS_MIN: u64 = 5000;
const UNREGISTER_TIMEOUT: Duration = Duration::from_secs(3);

/// The broker's permission restricts that of its topics.
pub(super) fn registered_perm(topic: Perm, broker_perm: i32) -> Perm {
    if broker_perm & Perm::READ_WRITE.0 == Perm::READ_WRITE.0 { topic } else { Perm(topic.0 & broker_perm) }
}

/// Returns the address that is registered under a broker ID.
pub(crate) fn address_under(context: &Context, config: &BrokerConfig, broker_id: i64) -> String {
    match &config.advertised_leader_address {
        shared if broker_id == 0 && !shared.is_empty() => shared.clone(),
        _ => context.addresses.routed(),
    }
}

/// A Raft leader that registers `advertisedLeaderAddress` keeps its own address under its own ID, so that consumers keep sending
/// heartbeats to it and tools reach it without the balancer.
fn second_id(context: &Context, config: &BrokerConfig, broker_id: i64) -> Option<i64> {
    context.follower_id().filter(|_| broker_id == 0 && !config.advertised_leader_address.is_empty())
}

/// Returns the registration, and the one under the second ID if there is one.
pub(super) fn register(
    context: &Context,
    config: &BrokerConfig,
    identity: Identity,
) -> (Request, Option<Request>) {
    let under = |broker_id| register_as(context, config, Identity { broker_id, ..identity });
    (under(identity.broker_id), second_id(context, config, identity.broker_id).map(under))
}

fn register_as(context: &Context, config: &BrokerConfig, identity: Identity) -> Request {
    let Identity { broker_id, term } = identity;
    let topics = context.metadata.topics().table();
    let topic_queue_mapping_info_map = (topics.topic_queue_mapping_detail_map.iter())
        .filter(|(_, mapping)| !mapping.is_remapped())
        .map(|(name, mapping)| (name.clone(), mapping.info(&config.broker_name)))
        .collect();
    let broker_perm = context.route_perm().0;
    let topic_config_table = topics
        .topic_config_table
        .into_iter()
        .map(|(name, topic)| (name, TopicConfig { perm: registered_perm(topic.perm, broker_perm), ..topic }))
        .collect();
    // Name servers apply topics only if the version differs, so it must also change with the broker's permission.
    let forbidden = Perm::READ_WRITE.without(Perm(broker_perm));
    let mut data_version = DataVersion {
        state_version: i64::try_from(term.0).unwrap_or(i64::MAX),
        timestamp: topics.data_version.timestamp + i64::from(forbidden.0),
        ..topics.data_version
    };
    let migration = context.migration();
    if migration.was_routed {
        data_version.state_version = data_version.state_version.saturating_add(MIGRATED_TERM);
    }
    let mut ha_address = format!("{}:{}", config.broker_ip2, config.ha_listen_port);
    if !migration.members.is_empty() && context.owns(&migration) {
        // The source may have replaced the topics since the last registration.
        data_version.timestamp = context.clock.now_ms();
        if context.migration_progress().running_sources != Some(Vec::new()) {
            // Its slaves must not copy this group's log.
            ha_address.clone_from(&migration.ha_address);
        }
    }
    let body = RegisterBrokerBody {
        filter_server_list: Vec::new(),
        topic_config_serialize_wrapper: TopicConfigAndMappingSerializeWrapper {
            data_version,
            topic_config_table,
            topic_queue_mapping_info_map,
            ..TopicConfigAndMappingSerializeWrapper::default()
        },
    };
    let (body, compressed) = encode(&body);
    let crc = quorate_base::message::crc32(&body);
    let request = request::register_broker(
        &RegisterBrokerRequestHeader {
            broker_name: config.broker_name.clone(),
            broker_addr: address_under(context, config, broker_id),
            cluster_name: config.broker_cluster_name.clone(),
            ha_server_addr: Some(ha_address),
            broker_id,
            heartbeat_timeout_millis: None,
            enable_acting_master: Some(false),
            compressed,
            body_crc32: Some(i32::try_from(crc).unwrap_or(0)),
            zone_name: Environment::of_process().zone,
        },
        body,
    );
    let lineage = context.metadata.settings().lineage();
    let voters =
        context.replication.status().map(|status| status.members.iter().filter(|it| it.voter).count());
    let election_ms = ELECTION_MS_MIN.max(4 * config.raft_election_timeout_max_ms);
    let fields = [
        (QUORUM, voters.map(|voters| (voters / 2 + 1).to_string())),
        (ELECTION_MS, voters.map(|_| election_ms.to_string())),
        (GROUP_INCARNATION, context.metadata.group_incarnation()),
        (
            SUPERSEDED_INCARNATION,
            lineage.replaces.last().filter(|_| lineage.purpose == Purpose::Replace).cloned(),
        ),
    ];
    let known = fields.into_iter().filter_map(|(field, value)| Some((field, value?)));
    known.fold(context.introduce(request), |request, (field, value)| request.with_field(field, &value))
}

/// Returns the body and whether it is compressed. Older name servers do not understand all of a compressed body, so
/// only one that is too large otherwise is compressed.
fn encode(body: &RegisterBrokerBody) -> (Vec<u8>, bool) {
    let plain = json::to_vec(body);
    if plain.len() > PLAIN_BYTES_MAX { (body.compress(), true) } else { (plain, false) }
}

pub(super) async fn unregister(context: &Context, client: &Client, broker_id: i64, name_servers: &[String]) {
    let ids = [Some(broker_id), second_id(context, &context.config(), broker_id)];
    let calls: Vec<_> =
        ids.into_iter().flatten().map(|id| unregister_as(context, client, id, name_servers)).collect();
    join_all(calls).await;
}

async fn unregister_as(context: &Context, client: &Client, broker_id: i64, name_servers: &[String]) {
    let config = context.config();
    let header = UnregisterBrokerRequestHeader {
        broker_name: config.broker_name.clone(),
        broker_addr: address_under(context, &config, broker_id),
        cluster_name: config.broker_cluster_name.clone(),
        broker_id,
    };
    let request = request::unregister_broker(&header);
    let name_servers = NameServers::new(client, name_servers.to_vec(), UNREGISTER_TIMEOUT);
    for response in name_servers.all(&request).results().await {
        if let Err(error) = response {
            warn!(%error, "cannot unregister from a name server; the registration will expire");
        }
    }
}

#[cfg(test)]
mod tests {
    use quorate_base::model::Topic;
    use quorate_protocol::remoting::version;

    use super::*;

    #[test]
    fn very_many_topics_fit_into_a_registration() {
        for (count, is_compressed) in [(10, false), (100_000, true)] {
            let names = (0..count)
                .map(|number| Topic::new(&format!("a-topic-with-a-name-of-common-length-{number:06}")));
            let topics = names.map(|name| (name.clone(), TopicConfig::new(name, 8, Perm::READ_WRITE)));
            let topic_config_serialize_wrapper = TopicConfigAndMappingSerializeWrapper {
                topic_config_table: topics.collect(),
                ..TopicConfigAndMappingSerializeWrapper::default()
            };
            let body = RegisterBrokerBody { filter_server_list: Vec::new(), topic_config_serialize_wrapper };
            let (bytes, compressed) = encode(&body);
            assert_eq!(compressed, is_compressed);
            assert!(bytes.len() < PLAIN_BYTES_MAX, "{} bytes", bytes.len());
            if compressed {
                assert_eq!(RegisterBrokerBody::decompress(&bytes, version::CURRENT).unwrap(), body);
            }
        }
    }
}
