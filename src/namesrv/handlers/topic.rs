//! GET_ROUTEINFO_BY_TOPIC (105), GET_ALL_TOPIC_LIST_FROM_NAMESERVER (206), DELETE_TOPIC_IN_NAMESRV (216),
//! REGISTER_TOPIC_IN_NAMESRV (217), GET_TOPICS_BY_CLUSTER (224), GET_SYSTEM_TOPIC_LIST_FROM_NS (304), and the lists of
//! unit topics (311, 312, 313).

use quorate_base::model::limits;
use quorate_config::NamesrvConfig;
use quorate_protocol::remoting::body::TopicRouteData;
use quorate_protocol::remoting::header::{
    DeleteTopicFromNamesrvRequestHeader, GetRouteInfoRequestHeader, GetTopicsByClusterRequestHeader,
    RegisterTopicRequestHeader, ZONE_NAME,
};
use quorate_protocol::remoting::json::{Style, to_vec_styled};
use quorate_protocol::remoting::{Command, version};
use tracing::warn;

use super::{Refusal, Result, success};
use crate::kv::{KvStore, ORDER_TOPICS};
use crate::routes::{RouteTable, UnitFilter};

/// The field in which clients ask for brokers of their zone only.
const ZONE_MODE: &str = "__ZONE_MODE";

pub(crate) fn route(
    routes: &RouteTable,
    kv: &KvStore,
    config: &NamesrvConfig,
    request: &Command,
    now_ms: i64,
) -> Result {
    let GetRouteInfoRequestHeader { topic, accept_standard_json_only } = request.header()?;
    let Some(mut route) = routes.route(&topic, config.support_acting_master, now_ms) else {
        return Err(Refusal::NoRoute(topic));
    };
    if config.order_message_enable {
        route.order_topic_conf = kv.read().get(ORDER_TOPICS, topic.as_str()).map(str::to_owned);
    }
    if request.ext_fields.is_true(ZONE_MODE)
        && let Some(zone) = request.ext_fields.get(ZONE_NAME)
        && !zone.trim().is_empty()
    {
        routes.keep_zone(&mut route, zone);
    }
    let standard = accept_standard_json_only || request.version >= version::V4_9_4;
    let style = if standard { Style::Standard } else { Style::Compact };
    Ok(success().with_body(to_vec_styled(&route, style)))
}

pub(crate) fn all(routes: &RouteTable, config: &NamesrvConfig) -> Result {
    if !config.enable_all_topic_list {
        return Err(Refusal::Disabled);
    }
    Ok(success().with_json(&routes.all_topics()))
}

pub(crate) fn of_cluster(routes: &RouteTable, config: &NamesrvConfig, request: &Command) -> Result {
    if !config.enable_topic_list {
        return Err(Refusal::Disabled);
    }
    let header: GetTopicsByClusterRequestHeader = request.header()?;
    Ok(success().with_json(&routes.topics_of_cluster(&header.cluster)))
}

pub(crate) fn system(routes: &RouteTable) -> Command {
    success().with_json(&routes.system_topics())
}

pub(crate) fn unit(routes: &RouteTable, config: &NamesrvConfig, filter: UnitFilter) -> Result {
    if !config.enable_topic_list {
        return Err(Refusal::Disabled);
    }
    Ok(success().with_json(&routes.unit_topics(filter)))
}

pub(crate) fn register(routes: &mut RouteTable, config: &NamesrvConfig, request: &Command) -> Result {
    let RegisterTopicRequestHeader { topic } = request.header()?;
    if !request.body.is_empty() {
        let route: TopicRouteData = request.json()?;
        let routes_max = limits::ROUTES.at(config.routes_max);
        if !route.queue_datas.is_empty()
            && !routes.register_topic_within(topic.clone(), route.queue_datas, routes_max)?
        {
            warn!(%topic, "ignored the queues of an unknown broker group");
        }
    }
    Ok(success())
}

pub(crate) fn delete(routes: &mut RouteTable, request: &Command) -> Result {
    let header: DeleteTopicFromNamesrvRequestHeader = request.header()?;
    let cluster = header.cluster_name.filter(|cluster| !cluster.is_empty());
    routes.delete_topic(&header.topic, cluster.as_deref());
    Ok(success())
}
