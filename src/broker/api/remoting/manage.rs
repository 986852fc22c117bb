//! Administration and monitoring.

use super::request::{Request, Response};
use crate::broker::context::ha;
use crate::broker::manage::cleanup;
use crate::broker::manage::cold_data;
use crate::broker::manage::connections;
use crate::broker::manage::groups;
use crate::broker::manage::lag;
use crate::broker::manage::lag::Progress;
use crate::broker::manage::offset_reset;
use crate::broker::manage::offset_reset::Resetting;
use crate::broker::manage::query;
use crate::broker::manage::raft;
use crate::broker::manage::runtime_info;
use crate::broker::manage::settings;
use crate::broker::manage::topics;
use crate::broker::stats;

pub(super) fn query_message(request: Request<'_>) -> Response {
    query::by_key(request.context(), request.command)
}

pub(super) fn view_message_by_id(request: Request<'_>) -> Response {
    query::by_offset(request.context(), request.command)
}

pub(super) fn update_topic(request: Request<'_>) -> Response {
    topics::update(request.context(), request.command)
}

pub(super) fn update_topic_list(request: Request<'_>) -> Response {
    topics::update_list(request.context(), request.command)
}

pub(super) fn delete_topic(request: Request<'_>) -> Response {
    topics::delete(request.context(), &request.broker.resets, &request.broker.stats, request.command)
}

pub(super) fn get_topic_config(request: Request<'_>) -> Response {
    Ok(topics::get(request.context(), request.command)?.into())
}

pub(super) fn get_all_topic_config(request: Request<'_>) -> Response {
    Ok(topics::all(request.context(), request.command)?.into())
}

pub(super) fn get_system_topics(request: Request<'_>) -> Response {
    Ok(topics::system(request.context()).into())
}

pub(super) fn query_topics_by_consumer(request: Request<'_>) -> Response {
    Ok(topics::of_group(request.context(), request.command)?.into())
}

pub(super) fn clean_expired_consume_queue(request: Request<'_>) -> Response {
    Ok(cleanup::expired_queues(request.context()))
}

pub(super) fn clean_unused_topic(request: Request<'_>) -> Response {
    Ok(cleanup::unused_topics(request.context()))
}

pub(super) fn delete_expired_commitlog(request: Request<'_>) -> Response {
    Ok(cleanup::expired_segments(request.context()))
}

pub(super) fn update_group(request: Request<'_>) -> Response {
    groups::update(request.context(), request.command)
}

pub(super) fn update_group_list(request: Request<'_>) -> Response {
    groups::update_list(request.context(), request.command)
}

pub(super) fn delete_group(request: Request<'_>) -> Response {
    groups::delete(request.context(), &request.broker.resets, &request.broker.stats, request.command)
}

pub(super) fn get_group_config(request: Request<'_>) -> Response {
    groups::get(request.context(), request.command)
}

pub(super) fn get_all_group_config(request: Request<'_>) -> Response {
    Ok(groups::all(request.context(), request.command)?.into())
}

pub(super) fn update_and_get_group_forbidden(request: Request<'_>) -> Response {
    groups::forbidden(request.context(), request.command)
}

pub(super) fn get_topic_stats_info(request: Request<'_>) -> Response {
    lag::of_topic(Progress::of(request.broker), request.command)
}

pub(super) fn get_consume_stats(request: Request<'_>) -> Response {
    lag::of_group(Progress::of(request.broker), request.command)
}

pub(super) fn get_broker_consume_stats(request: Request<'_>) -> Response {
    lag::of_all_groups(Progress::of(request.broker), request.command)
}

pub(super) fn query_topic_consume_by_who(request: Request<'_>) -> Response {
    Ok(lag::groups_of_topic(&Progress::of(request.broker), request.command)?.into())
}

pub(super) fn query_consume_time_span(request: Request<'_>) -> Response {
    lag::time_span(Progress::of(request.broker), request.command)
}

pub(super) fn query_consume_queue(request: Request<'_>) -> Response {
    lag::consume_queue(Progress::of(request.broker), request.command)
}

pub(super) fn query_subscription_by_consumer(request: Request<'_>) -> Response {
    Ok(lag::subscription(&Progress::of(request.broker), request.command)?.into())
}

pub(super) fn get_all_consumer_offset(request: Request<'_>) -> Response {
    Ok(lag::all_offsets(request.context()).into())
}

pub(super) fn get_all_delay_offset(request: Request<'_>) -> Response {
    Ok(lag::all_delay_offsets(request.context()).into())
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
    settings::update(request.context(), &request.broker.settings, request.command)
}

pub(super) fn get_broker_config(request: Request<'_>) -> Response {
    Ok(settings::get(request.context(), &request.broker.settings).into())
}

pub(super) fn get_broker_runtime_info(request: Request<'_>) -> Response {
    Ok(runtime_info::info(request.context(), &request.broker.stats))
}

pub(super) fn view_broker_stats_data(request: Request<'_>) -> Response {
    Ok(stats::view(&request.broker.stats, request.command)?.into())
}

pub(super) fn get_broker_ha_status(request: Request<'_>) -> Response {
    Ok(ha::status(request.context()).into())
}

pub(super) fn update_cold_data_flow_ctr_config(request: Request<'_>) -> Response {
    Ok(cold_data::update(&request.broker.cold, request.command)?.into())
}

pub(super) fn remove_cold_data_flow_ctr_config(request: Request<'_>) -> Response {
    Ok(cold_data::remove(&request.broker.cold, request.command).into())
}

pub(super) fn get_cold_data_flow_ctr_info(request: Request<'_>) -> Response {
    Ok(cold_data::info(&request.broker.cold).into())
}

pub(super) fn get_raft_status(request: Request<'_>) -> Response {
    Ok(raft::status(request.context())?.into())
}

pub(super) fn raft_add_peer(request: Request<'_>) -> Response {
    raft::add_peer(request.context(), request.command)
}

pub(super) fn raft_remove_peer(request: Request<'_>) -> Response {
    raft::remove_peer(request.context(), request.command)
}

pub(super) fn raft_transfer_leader(request: Request<'_>) -> Response {
    raft::transfer_leader(request.context(), request.command)
}

pub(super) fn raft_rejoin(request: Request<'_>) -> Response {
    raft::rejoin(request.context(), request.command)
}

pub(super) fn raft_finalize_upgrade(request: Request<'_>) -> Response {
    raft::finalize_upgrade(request.context(), request.command)
}
