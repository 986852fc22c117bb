//! Topics, groups, offset resets, settings, cleanup and Raft membership.

use std::collections::BTreeMap;
use std::sync::Arc;

use quorate_base::model::attributes;
use quorate_base::model::{Topic, TopicConfig};
use quorate_protocol::remoting;
use quorate_protocol::remoting::body::{
    CreateTopicListRequestBody, REDELIVERIES, SubscriptionGroupList, TopicConfigAndMappingSerializeWrapper,
    TopicList, TopicQueueMappingDetail,
};
use quorate_protocol::remoting::header::idempotence::IDEMPOTENT_SENDS;
use quorate_protocol::remoting::header::{
    CreateTopicRequestHeader, DeleteSubscriptionGroupRequestHeader, DeleteTopicRequestHeader, GRPC_PORT,
    GetAllSubscriptionGroupRequestHeader, GetAllSubscriptionGroupResponseHeader,
    GetAllTopicConfigRequestHeader, GetAllTopicConfigResponseHeader, GetBrokerConfigResponseHeader,
    GetSubscriptionGroupConfigRequestHeader, GetTopicConfigRequestHeader, IF_EXISTS, PROBE,
    QueryTopicsByConsumerRequestHeader, RaftAcceptLossRequestHeader, RaftAddPeerRequestHeader,
    RaftClaimNameRequestHeader, RaftFinalizeUpgradeRequestHeader, RaftPeerRequestHeader,
    RaftReadLogResponseHeader, RaftSetPreferredLeadersRequestHeader, RaftTransferLeaderRequestHeader,
    STAND_IN,
};
use serde::Serialize;

use super::request::{self, Request, Response, body_text, json, later, now, success};
use super::stand_in;
use crate::error::Error;
use crate::floating::exchange;
use crate::manage::paging::Page;
use crate::manage::{
    backup, cleanup, cold_data, groups, offset_reset, raft, settings, static_topics, topic_summaries, topics,
};
use crate::ownership;
use crate::retention::agreement;

pub(super) fn update_topic(request: Request<'_>) -> Response {
    let config = topics::config_of(request.header()?)?;
    update_topics(request, vec![config])
}

pub(super) fn update_topic_list(request: Request<'_>) -> Response {
    let body: CreateTopicListRequestBody = request.command.json()?;
    update_topics(request, body.topic_config_list)
}

fn update_topics(request: Request<'_>, configs: Vec<TopicConfig>) -> Response {
    let warning = configs
        .iter()
        .find_map(|config| attributes::without_effect(&config.attributes))
        .filter(|_| !request.context().config().has_tier());
    let context = Arc::clone(request.context());
    let names: Vec<_> = configs.iter().map(|config| config.topic_name.clone()).collect();
    later(topics::update(request.admin(), *request.caller, configs), move |()| {
        let mut updated = names.iter().filter_map(|name| context.metadata.topics().get(name));
        let too_long = updated.find_map(|topic| agreement::topic_warning(&context, &topic));
        success(()).with_warnings(&Vec::from_iter(warning.into_iter().chain(too_long)))
    })
}

pub(super) fn update_static_topic(request: Request<'_>) -> Response {
    let header: CreateTopicRequestHeader = request.header()?;
    let (context, force) = (Arc::clone(request.context()), header.force);
    let (config, mapping) = (topics::config_of(header)?, request.command.json()?);
    later(static_topics::update(context, *request.caller, config, mapping, force), success)
}

pub(super) fn delete_topic(request: Request<'_>) -> Response {
    let DeleteTopicRequestHeader { topic } = request.header()?;
    Ok(topics::delete(request.admin(), *request.caller, vec![topic])?.map(success))
}

pub(super) fn delete_topic_list(request: Request<'_>) -> Response {
    let body: TopicList = request.command.json()?;
    Ok(topics::delete(request.admin(), *request.caller, body.topic_list)?.map(success))
}

pub(super) fn get_topic_config(request: Request<'_>) -> Response {
    #[derive(Serialize)]
    #[serde(rename_all = "camelCase")]
    struct Mapped<'a> {
        #[serde(flatten)]
        config: &'a TopicConfig,
        mapping_detail: TopicQueueMappingDetail,
    }
    let GetTopicConfigRequestHeader { topic, .. } = request.header()?;
    let context = request.context();
    let config = context.topic(&topic)?;
    now(
        match context.metadata.topics().mapping(&topic).filter(|_| request.command.ext_fields.is_true("lo")) {
            Some(mapping) => {
                json(Mapped { config: &config, mapping_detail: mapping.named(&context.config().broker_name) })
            }
            None => json(&*config),
        },
    )
}

pub(super) fn get_all_topic_config(request: Request<'_>) -> Response {
    #[derive(Serialize)]
    #[serde(rename_all = "camelCase")]
    struct Mapped {
        #[serde(flatten)]
        topics: TopicConfigAndMappingSerializeWrapper,
        topic_queue_mapping_detail_map: BTreeMap<Topic, TopicQueueMappingDetail>,
    }
    let header: GetAllTopicConfigRequestHeader = request.header()?;
    let page = Page { first: header.topic_seq, max: header.max_topic_num, version: header.data_version };
    let (table, total) = topics::list(request.context(), &page);
    let topics = TopicConfigAndMappingSerializeWrapper {
        data_version: table.data_version,
        mapping_data_version: table.data_version,
        topic_config_table: table.topic_config_table,
        topic_queue_mapping_info_map: BTreeMap::new(),
    };
    let body = Mapped { topics, topic_queue_mapping_detail_map: table.topic_queue_mapping_detail_map };
    now(json(body).with_header(&GetAllTopicConfigResponseHeader { total_topic_num: total.try_into().ok() }))
}

pub(super) fn get_topic_summaries(request: Request<'_>) -> Response {
    later(topic_summaries::all(request.admin(), request.command.ext_fields.is_true(REDELIVERIES)), json)
}

pub(super) fn get_system_topics(request: Request<'_>) -> Response {
    now(json(topics::list_system(request.context())))
}

pub(super) fn query_topics_by_consumer(request: Request<'_>) -> Response {
    let QueryTopicsByConsumerRequestHeader { group } = request.header()?;
    now(json(topics::of_group(request.context(), &group)))
}

pub(super) fn clean_expired_consume_queue(request: Request<'_>) -> Response {
    later(cleanup::expired_queues(request.admin()), success)
}

pub(super) fn clean_unused_topic(request: Request<'_>) -> Response {
    later(cleanup::unused_topics(request.admin()), success)
}

pub(super) fn delete_expired_commitlog(request: Request<'_>) -> Response {
    later(cleanup::expired_segments(request.admin()), success)
}

pub(super) fn update_group(request: Request<'_>) -> Response {
    let config = request.command.json()?;
    later(groups::update(request.admin(), *request.caller, vec![config])?, success)
}

pub(super) fn update_group_list(request: Request<'_>) -> Response {
    let body: SubscriptionGroupList = request.command.json()?;
    later(groups::update(request.admin(), *request.caller, body.group_config_list)?, success)
}

pub(super) fn delete_group(request: Request<'_>) -> Response {
    let DeleteSubscriptionGroupRequestHeader { group_name, clean_offset } = request.header()?;
    later(groups::delete(request.admin(), *request.caller, vec![group_name], clean_offset), success)
}

pub(super) fn delete_group_list(request: Request<'_>) -> Response {
    later(groups::delete_list(request.admin(), *request.caller, request.command.json()?), success)
}

pub(super) fn get_group_config(request: Request<'_>) -> Response {
    let GetSubscriptionGroupConfigRequestHeader { group } = request.header()?;
    if request.command.ext_fields.is_true(IF_EXISTS)
        && request.context().metadata.groups().get(&group).is_none()
    {
        return Err(Error::GroupNotExist(group));
    }
    later(groups::get(request.admin(), group), json)
}

pub(super) fn get_all_group_config(request: Request<'_>) -> Response {
    let header: GetAllSubscriptionGroupRequestHeader = request.header()?;
    let page = Page { first: header.group_seq, max: header.max_group_num, version: header.data_version };
    let (body, total) = groups::list(request.context(), &page);
    let total_group_num = total.try_into().unwrap_or(i32::MAX);
    now(json(body).with_header(&GetAllSubscriptionGroupResponseHeader { total_group_num }))
}

pub(super) fn update_and_get_group_forbidden(request: Request<'_>) -> Response {
    later(groups::read_permission(request.admin(), *request.caller, request.header()?), json)
}

pub(super) fn reset_offset(request: Request<'_>) -> Response {
    later(offset_reset::reset(request.admin(), request.header()?, request.command.language), json)
}

pub(super) fn clone_group_offset(request: Request<'_>) -> Response {
    later(offset_reset::clone(request.admin(), request.header()?), success)
}

pub(super) fn query_correction_offset(request: Request<'_>) -> Response {
    now(json(offset_reset::correction(request.context(), &request.header()?)))
}

pub(super) fn update_broker_config(request: Request<'_>) -> Response {
    let (context, settings) = (Arc::clone(request.context()), Arc::clone(&request.broker.settings));
    later(settings::update(context, settings, body_text(request.command)), |warnings| {
        success(()).with_warnings(&warnings)
    })
}

pub(super) fn get_broker_config(request: Request<'_>) -> Response {
    let (version, properties) = settings::get(request.context(), &request.broker.settings);
    let version = String::from_utf8_lossy(&remoting::json::to_vec(&version)).into_owned();
    now(request::header(GetBrokerConfigResponseHeader { version }).with_body(properties))
}

pub(super) fn update_cold_data_flow_ctr_config(request: Request<'_>) -> Response {
    cold_data::update(request.context(), &body_text(request.command))?;
    now(success(()).with_warnings(&[cold_data::NOT_SAVED.to_owned()]))
}

pub(super) fn remove_cold_data_flow_ctr_config(request: Request<'_>) -> Response {
    cold_data::remove(request.context(), &body_text(request.command));
    now(success(()))
}

pub(super) fn get_cold_data_flow_ctr_info(request: Request<'_>) -> Response {
    now(json(cold_data::info(request.context())))
}

pub(super) fn get_raft_status(request: Request<'_>) -> Response {
    if request.command.ext_fields.is_true(PROBE) {
        return now(success(()));
    }
    let busy = request.context().is_in_maintenance().then(|| request.broker.busy_with_clients()).flatten();
    let mut response = raft::status(request.context(), busy).map_or_else(Into::into, json);
    if let Some(port) = request.context().config().grpc_port() {
        response = response.with_field(GRPC_PORT, port.to_string());
    }
    if let Some(notice) = stand_in::notice(request.context(), request.connection) {
        response = response.with_field(STAND_IN, notice);
    }
    now(response.with_field(IDEMPOTENT_SENDS, "true"))
}

pub(super) fn update_migration(request: Request<'_>) -> Response {
    later(crate::migration::update(Arc::clone(request.context()), request.header()?), success)
}

pub(super) fn get_floating_addresses(request: Request<'_>) -> Response {
    now(exchange::respond(request.context(), &request.broker.connections, request.command))
}

pub(super) fn raft_add_peer(request: Request<'_>, is_standby: bool) -> Response {
    let RaftAddPeerRequestHeader { peer_id, peer_address } = request.header()?;
    later(raft::add_peer(request.context(), peer_id, peer_address, is_standby)?, success)
}

pub(super) fn raft_remove_peer(request: Request<'_>) -> Response {
    let RaftPeerRequestHeader { peer_id } = request.header()?;
    later(raft::remove_peer(request.context(), peer_id), success)
}

pub(super) fn raft_transfer_leader(request: Request<'_>) -> Response {
    let RaftTransferLeaderRequestHeader { peer_id } = request.header()?;
    later(raft::transfer_leader(request.context(), peer_id), success)
}

pub(super) fn raft_rejoin(request: Request<'_>) -> Response {
    let RaftPeerRequestHeader { peer_id } = request.header()?;
    let RaftAcceptLossRequestHeader { accept_loss } = request.header()?;
    if accept_loss {
        return later(raft::accept_loss(request.context(), peer_id), success);
    }
    later(raft::rejoin(request.context(), peer_id), success)
}

pub(super) fn raft_set_maintenance(request: Request<'_>) -> Response {
    later(raft::set_maintenance(request.context(), &request.header()?)?, success)
}

pub(super) fn raft_set_standbys(request: Request<'_>) -> Response {
    later(raft::set_standbys(request.context(), &request.header()?)?, success)
}

pub(super) fn raft_promote_by_force(request: Request<'_>) -> Response {
    later(raft::promote_by_force(request.context(), request.header()?), json)
}

pub(super) fn raft_claim_name(request: Request<'_>) -> Response {
    let RaftClaimNameRequestHeader { dry_run } = request.header()?;
    later(ownership::claim_name(Arc::clone(request.context()), dry_run), json)
}

pub(super) fn announce_claim(request: Request<'_>) -> Response {
    ownership::record_claim(request.context(), request.command.json()?);
    now(success(()))
}

pub(super) fn raft_get_log_extent(request: Request<'_>) -> Response {
    later(backup::extent(request.context().replication.clone()), json)
}

pub(super) fn raft_read_log(request: Request<'_>) -> Response {
    later(backup::read(request.context().replication.clone(), request.header()?), |(page, total)| {
        request::header(RaftReadLogResponseHeader { total }).with_body(page)
    })
}

pub(super) fn raft_set_preferred_leaders(request: Request<'_>) -> Response {
    let RaftSetPreferredLeadersRequestHeader { preferred_leaders } = request.header()?;
    later(raft::set_preferred_leaders(request.context(), &preferred_leaders)?, success)
}

pub(super) fn raft_finalize_upgrade(request: Request<'_>) -> Response {
    let RaftFinalizeUpgradeRequestHeader { dry_run } = request.header()?;
    later(raft::finalize_upgrade(request.context(), dry_run), success)
}
