//! Message queries, and reports on lag, connections and the state of the broker.

use quorate_base::message::OffsetMessageId;
use quorate_base::model::PhysicalOffset;
use quorate_protocol::remoting::Command;
use quorate_protocol::remoting::body::{DIAGNOSTICS, LAG_AGES, LIMIT_USAGE};
use quorate_protocol::remoting::connection_check::CHECK_CONNECTIONS;
use quorate_protocol::remoting::header::{
    BEFORE_POSITION, GetConsumeStatsInBrokerHeader, GetConsumerConnectionListRequestHeader,
    GetProducerConnectionListRequestHeader, GetTopicStatsInfoRequestHeader, LOCAL_ONLY,
    QueryConsumeQueueRequestHeader, QueryConsumeTimeSpanRequestHeader,
    QuerySubscriptionByConsumerRequestHeader, QueryTopicConsumeByWhoRequestHeader, UNINDEXED, VIEWED_ID,
    ViewBrokerStatsDataRequestHeader, ViewMessageRequestHeader, WAS_MIGRATED,
};

use super::request::{self, Request, Response, json, later, now, success};
use crate::clients::relay;
use crate::cluster::follower_reads;
use crate::context::requester::RecordPermission;
use crate::error::Error;
use crate::manage::{
    backup, connections, diagnostics, group_totals, ha_status, lag, lag_ages, pull_positions, query,
    runtime_info,
};

pub(super) fn query_message(request: Request<'_>) -> Response {
    let header = request.header()?;
    let unique = request.command.ext_fields.get("_UNIQUE_KEY_QUERY") == Some("true");
    let is_local = request.command.ext_fields.get(LOCAL_ONLY) == Some("true");
    let before = request
        .command
        .ext_fields
        .get(BEFORE_POSITION)
        .and_then(|text| text.parse().ok())
        .map(PhysicalOffset);
    let is_indexed = request.context().store().config().index;
    later(query::by_key(request.admin(), header, unique, is_local, before), move |(index, records)| {
        if records.is_empty() {
            let error = Error::QueryNotFound("can not find message, maybe time range not correct".into());
            let response = Command::from(error).with_header(&index);
            return if is_indexed { response } else { response.with_field(UNINDEXED, "true") };
        }
        request::header(index).with_body(records)
    })
}

pub(super) fn view_message_by_id(request: Request<'_>, permission: RecordPermission) -> Response {
    let id = request.command.ext_fields.get(VIEWED_ID).and_then(OffsetMessageId::parse);
    later(query::by_offset(request.admin(), permission, request.header()?, id), |(record, was_migrated)| {
        let response = success(()).with_body(record);
        if was_migrated { response.with_field(WAS_MIGRATED, "true") } else { response }
    })
}

pub(super) fn read_commit_log(request: Request<'_>) -> Response {
    let ViewMessageRequestHeader { offset, .. } = request.header()?;
    later(backup::read_raw(request.context().replication.clone(), offset), |bytes| {
        success(()).with_body(bytes)
    })
}

pub(super) fn get_topic_stats_info(request: Request<'_>) -> Response {
    let GetTopicStatsInfoRequestHeader { topic } = request.header()?;
    later(lag::of_topic(request.admin(), topic)?, json)
}

pub(super) fn get_consume_stats(request: Request<'_>) -> Response {
    if request.command.ext_fields.is_true(LAG_AGES) {
        return later(lag_ages::of_group(request.admin(), request.header()?), json);
    }
    let reported = request.broker.offsets.cursors.reporting(request.caller);
    later(lag::of_group(request.admin(), request.header()?), |progress| {
        reported(&progress);
        json(progress)
    })
}

pub(super) fn get_broker_consume_stats(request: Request<'_>) -> Response {
    let GetConsumeStatsInBrokerHeader { is_order } = request.header()?;
    if request.command.ext_fields.is_true(LAG_AGES) {
        return later(lag_ages::of_all_groups(request.admin(), is_order), json);
    }
    later(lag::of_all_groups(request.admin(), is_order), json)
}

pub(super) fn get_group_totals(request: Request<'_>) -> Response {
    later(group_totals::all(request.admin(), request.command.ext_fields.is_true(LAG_AGES)), json)
}

pub(super) fn query_topic_consume_by_who(request: Request<'_>) -> Response {
    let QueryTopicConsumeByWhoRequestHeader { topic } = request.header()?;
    now(json(lag::groups_of_topic(&request.admin(), &topic)))
}

pub(super) fn query_consume_time_span(request: Request<'_>) -> Response {
    let QueryConsumeTimeSpanRequestHeader { topic, group } = request.header()?;
    later(lag::time_span(request.admin(), topic, group)?, json)
}

pub(super) fn query_consume_queue(request: Request<'_>) -> Response {
    let header: QueryConsumeQueueRequestHeader = request.header()?;
    // An index outside the queue succeeds with a remark.
    let remark = format!("Index {} of {}@{} is not exist!", header.index, header.queue_id, header.topic);
    later(lag::consume_queue(request.admin(), header)?, |body| {
        body.map_or_else(|| success(()).with_remark(remark), json)
    })
}

pub(super) fn query_subscription_by_consumer(request: Request<'_>) -> Response {
    let QuerySubscriptionByConsumerRequestHeader { group, topic } = request.header()?;
    now(json(lag::subscription_of(&request.admin(), group, topic)))
}

pub(super) fn get_all_consumer_offset(request: Request<'_>) -> Response {
    now(json(request.context().metadata.offsets().snapshot()))
}

pub(super) fn get_all_delay_offset(request: Request<'_>) -> Response {
    now(json(request.context().metadata.delay().snapshot()))
}

pub(super) fn get_consumer_connection_list(request: Request<'_>) -> Response {
    let GetConsumerConnectionListRequestHeader { consumer_group } = request.header()?;
    if request.command.ext_fields.is_true(relay::PROFILES) {
        let offline = || Error::ConsumerNotOnline(format!("the consumer group[{consumer_group}] not online"));
        return now(json(request.broker.clients.declarations(&consumer_group).ok_or_else(offline)?));
    }
    now(json(connections::of_consumer(&request.broker.clients, &consumer_group)?))
}

pub(super) fn get_producer_connection_list(request: Request<'_>) -> Response {
    let GetProducerConnectionListRequestHeader { producer_group } = request.header()?;
    now(json(connections::of_producer(&request.broker.clients, &producer_group)?))
}

pub(super) fn get_all_producer_info(request: Request<'_>) -> Response {
    now(json(connections::of_all_producers(&request.broker.clients)))
}

pub(super) fn get_broker_runtime_info(request: Request<'_>) -> Response {
    if request.command.ext_fields.is_true(CHECK_CONNECTIONS) {
        return later(request.broker.connection_check.clone().report(), json);
    }
    if request.command.ext_fields.is_true(DIAGNOSTICS) {
        return later(diagnostics::get(request.admin()), json);
    }
    if request.command.ext_fields.is_true(LIMIT_USAGE) {
        return later(diagnostics::limit_usage(request.admin()), json);
    }
    later(runtime_info::get(request.admin()), json)
}

pub(super) fn view_broker_stats_data(request: Request<'_>) -> Response {
    let ViewBrokerStatsDataRequestHeader { stats_name: name, stats_key: key } = request.header()?;
    if name == follower_reads::PULL_POSITIONS {
        return later(pull_positions::local(request.admin(), key), json);
    }
    if name == follower_reads::CONSUME_RATES {
        return later(lag::consume_rates(request.admin(), key), json);
    }
    if name == follower_reads::DELAYED_READS {
        return now(json(request.context().throttle.delays.recent()));
    }
    if name == follower_reads::REFUSALS {
        return now(json(request.broker.stats.refusals.recent()));
    }
    let is_local = request.command.ext_fields.get(follower_reads::LOCAL_ONLY).is_some();
    later(lag::statistic(request.admin(), name, key, is_local), json)
}

pub(super) fn get_broker_ha_status(request: Request<'_>) -> Response {
    now(json(ha_status::get(request.context())))
}
