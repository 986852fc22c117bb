//! Administration and monitoring.

use std::sync::Arc;

use super::request::{self, Request, Response, body_text, json, later, now, success};
use crate::broker::error::Error;
use crate::broker::manage::offset_reset::Resetting;
use crate::broker::manage::paging::Page;
use crate::broker::manage::{
    cleanup, cold_data, connections, groups, ha_status, lag, offset_reset, query, raft, runtime_info,
    settings, topics,
};
use crate::remoting::body::{CreateTopicListRequestBody, SubscriptionGroupList};
use crate::remoting::header::{
    DeleteTopicRequestHeader, GetAllSubscriptionGroupRequestHeader, GetAllSubscriptionGroupResponseHeader,
    GetAllTopicConfigRequestHeader, GetAllTopicConfigResponseHeader, GetBrokerConfigResponseHeader,
    GetConsumeStatsInBrokerHeader, GetSubscriptionGroupConfigRequestHeader, GetTopicConfigRequestHeader,
    GetTopicStatsInfoRequestHeader, QueryConsumeQueueRequestHeader, QueryConsumeTimeSpanRequestHeader,
    QuerySubscriptionByConsumerRequestHeader, QueryTopicConsumeByWhoRequestHeader,
    QueryTopicsByConsumerRequestHeader, RaftAddPeerRequestHeader, RaftFinalizeUpgradeRequestHeader,
    RaftPeerRequestHeader, RaftTransferLeaderRequestHeader, ViewBrokerStatsDataRequestHeader,
    ViewMessageRequestHeader,
};
use crate::remoting::{self, Command};

pub(super) fn query_message(request: Request<'_>) -> Response {
    let header = request.header()?;
    let unique = request.command.ext_fields.get("_UNIQUE_KEY_QUERY") == Some("true");
    later(query::by_key(Arc::clone(request.broker), header, unique), |(index, records)| {
        if records.is_empty() {
            let error = Error::QueryNotFound("can not find message, maybe time range not correct".into());
            return Command::from(error).with_header(&index);
        }
        request::header(index).with_body(records)
    })
}

pub(super) fn view_message_by_id(request: Request<'_>) -> Response {
    let ViewMessageRequestHeader { offset, .. } = request.header()?;
    later(query::by_offset(Arc::clone(request.broker), offset), |record| success(()).with_body(record))
}

pub(super) fn update_topic(request: Request<'_>) -> Response {
    let config = topics::config_of(request.header()?)?;
    later(topics::update(Arc::clone(request.broker), request.caller(), vec![config]), success)
}

pub(super) fn update_topic_list(request: Request<'_>) -> Response {
    let body: CreateTopicListRequestBody = request.command.json()?;
    later(topics::update(Arc::clone(request.broker), request.caller(), body.topic_config_list), success)
}

pub(super) fn delete_topic(request: Request<'_>) -> Response {
    let DeleteTopicRequestHeader { topic } = request.header()?;
    Ok(topics::delete(Arc::clone(request.broker), request.caller(), topic)?.map(success))
}

pub(super) fn get_topic_config(request: Request<'_>) -> Response {
    let GetTopicConfigRequestHeader { topic, .. } = request.header()?;
    now(json(&*request.context().topic(&topic)?))
}

pub(super) fn get_all_topic_config(request: Request<'_>) -> Response {
    let header: GetAllTopicConfigRequestHeader = request.header()?;
    let page = Page { first: header.topic_seq, max: header.max_topic_num, version: header.data_version };
    let (body, total) = topics::list(request.context(), &page);
    now(json(body).with_header(&GetAllTopicConfigResponseHeader { total_topic_num: total.try_into().ok() }))
}

pub(super) fn get_system_topics(request: Request<'_>) -> Response {
    now(json(topics::list_system(request.context())))
}

pub(super) fn query_topics_by_consumer(request: Request<'_>) -> Response {
    let QueryTopicsByConsumerRequestHeader { group } = request.header()?;
    now(json(topics::of_group(request.context(), &group)))
}

pub(super) fn clean_expired_consume_queue(request: Request<'_>) -> Response {
    later(cleanup::expired_queues(Arc::clone(request.broker)), success)
}

pub(super) fn clean_unused_topic(request: Request<'_>) -> Response {
    later(cleanup::unused_topics(Arc::clone(request.broker)), success)
}

pub(super) fn delete_expired_commitlog(request: Request<'_>) -> Response {
    later(cleanup::expired_segments(Arc::clone(request.broker)), success)
}

pub(super) fn update_group(request: Request<'_>) -> Response {
    let config = request.command.json()?;
    later(groups::update(Arc::clone(request.broker), request.caller(), vec![config])?, success)
}

pub(super) fn update_group_list(request: Request<'_>) -> Response {
    let body: SubscriptionGroupList = request.command.json()?;
    later(groups::update(Arc::clone(request.broker), request.caller(), body.group_config_list)?, success)
}

pub(super) fn delete_group(request: Request<'_>) -> Response {
    later(groups::delete(Arc::clone(request.broker), request.caller(), request.header()?), success)
}

pub(super) fn get_group_config(request: Request<'_>) -> Response {
    let GetSubscriptionGroupConfigRequestHeader { group } = request.header()?;
    later(groups::get(Arc::clone(request.broker), group), json)
}

pub(super) fn get_all_group_config(request: Request<'_>) -> Response {
    let header: GetAllSubscriptionGroupRequestHeader = request.header()?;
    let page = Page { first: header.group_seq, max: header.max_group_num, version: header.data_version };
    let (body, total) = groups::list(request.context(), &page);
    let total_group_num = total.try_into().unwrap_or(i32::MAX);
    now(json(body).with_header(&GetAllSubscriptionGroupResponseHeader { total_group_num }))
}

pub(super) fn update_and_get_group_forbidden(request: Request<'_>) -> Response {
    later(groups::read_permission(Arc::clone(request.broker), request.caller(), request.header()?), json)
}

pub(super) fn get_topic_stats_info(request: Request<'_>) -> Response {
    let GetTopicStatsInfoRequestHeader { topic } = request.header()?;
    later(lag::of_topic(Arc::clone(request.broker), topic)?, json)
}

pub(super) fn get_consume_stats(request: Request<'_>) -> Response {
    later(lag::of_group(Arc::clone(request.broker), request.header()?), json)
}

pub(super) fn get_broker_consume_stats(request: Request<'_>) -> Response {
    let GetConsumeStatsInBrokerHeader { is_order } = request.header()?;
    later(lag::of_all_groups(Arc::clone(request.broker), is_order), json)
}

pub(super) fn query_topic_consume_by_who(request: Request<'_>) -> Response {
    let QueryTopicConsumeByWhoRequestHeader { topic } = request.header()?;
    now(json(lag::groups_of_topic(request.broker, &topic)))
}

pub(super) fn query_consume_time_span(request: Request<'_>) -> Response {
    let QueryConsumeTimeSpanRequestHeader { topic, group } = request.header()?;
    later(lag::time_span(Arc::clone(request.broker), topic, group)?, json)
}

pub(super) fn query_consume_queue(request: Request<'_>) -> Response {
    let header: QueryConsumeQueueRequestHeader = request.header()?;
    // An index outside the queue succeeds with a remark.
    let remark = format!("Index {} of {}@{} is not exist!", header.index, header.queue_id, header.topic);
    later(lag::consume_queue(Arc::clone(request.broker), header)?, |body| {
        body.map_or_else(|| success(()).with_remark(remark), json)
    })
}

pub(super) fn query_subscription_by_consumer(request: Request<'_>) -> Response {
    let QuerySubscriptionByConsumerRequestHeader { group, topic } = request.header()?;
    now(json(lag::subscription_of(request.broker, group, topic)))
}

pub(super) fn get_all_consumer_offset(request: Request<'_>) -> Response {
    now(json(request.context().metadata.offsets().snapshot()))
}

pub(super) fn get_all_delay_offset(request: Request<'_>) -> Response {
    now(json(request.context().metadata.delay().snapshot()))
}

pub(super) fn get_consumer_connection_list(request: Request<'_>) -> Response {
    Ok(connections::of_consumer(&request.broker.clients, request.command)?.into())
}

pub(super) fn get_producer_connection_list(request: Request<'_>) -> Response {
    Ok(connections::of_producer(&request.broker.clients, request.command)?.into())
}

pub(super) fn get_all_producer_info(request: Request<'_>) -> Response {
    Ok(connections::of_all_producers(&request.broker.clients).into())
}

pub(super) fn reset_offset(request: Request<'_>) -> Response {
    offset_reset::reset(Resetting::of(request.broker), request.command)
}

pub(super) fn clone_group_offset(request: Request<'_>) -> Response {
    offset_reset::clone(Resetting::of(request.broker), request.command)
}

pub(super) fn query_correction_offset(request: Request<'_>) -> Response {
    Ok(offset_reset::correction(request.context(), request.command)?.into())
}

pub(super) fn update_broker_config(request: Request<'_>) -> Response {
    let (context, settings) = (Arc::clone(request.context()), Arc::clone(&request.broker.settings));
    later(settings::update(context, settings, body_text(request.command)), success)
}

pub(super) fn get_broker_config(request: Request<'_>) -> Response {
    let (version, properties) = settings::get(request.context(), &request.broker.settings);
    let version = String::from_utf8_lossy(&remoting::json::to_vec(&version)).into_owned();
    now(request::header(GetBrokerConfigResponseHeader { version }).with_body(properties))
}

pub(super) fn get_broker_runtime_info(request: Request<'_>) -> Response {
    Ok(runtime_info::info(&request.broker.deferred, &request.broker.stats))
}

pub(super) fn view_broker_stats_data(request: Request<'_>) -> Response {
    let ViewBrokerStatsDataRequestHeader { stats_name: name, stats_key: key } = request.header()?;
    let data = request.broker.stats.view(&name, &key);
    now(json(data.ok_or_else(|| Error::System(format!("The stats <{name}> <{key}> not exist")))?))
}

pub(super) fn get_broker_ha_status(request: Request<'_>) -> Response {
    now(json(ha_status::get(request.context())))
}

pub(super) fn update_cold_data_flow_ctr_config(request: Request<'_>) -> Response {
    now(success(cold_data::update(&request.broker.cold, &body_text(request.command))?))
}

pub(super) fn remove_cold_data_flow_ctr_config(request: Request<'_>) -> Response {
    cold_data::remove(&request.broker.cold, &body_text(request.command));
    now(success(()))
}

pub(super) fn get_cold_data_flow_ctr_info(request: Request<'_>) -> Response {
    now(json(cold_data::info(&request.broker.cold)))
}

pub(super) fn get_raft_status(request: Request<'_>) -> Response {
    now(json(raft::status(request.context())?))
}

pub(super) fn raft_add_peer(request: Request<'_>) -> Response {
    let RaftAddPeerRequestHeader { peer_id, peer_address } = request.header()?;
    later(raft::add_peer(request.context(), peer_id, peer_address)?, success)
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
    later(raft::rejoin(request.context(), peer_id), success)
}

pub(super) fn raft_finalize_upgrade(request: Request<'_>) -> Response {
    let RaftFinalizeUpgradeRequestHeader { dry_run } = request.header()?;
    later(raft::finalize_upgrade(request.context(), dry_run), success)
}
