//! The operations of the JSON API. docs/reference/console.md describes each.
//!
//! A row is a function pointer, so that one axum handler serves all of them.

use axum::Json;
use axum::extract::Query;
use axum::http::Uri;
use futures_util::future::LocalBoxFuture;
use serde::de::DeserializeOwned;
use serde_json::Value;

use super::call::Call;
use super::error::Result;
use super::{
    cluster, dead_letters, doctor, explain, group_config, groups, lite, maintenance, messages, quotas,
    topic_config, topics, users,
};

/// The parameters of a request, before the operation decodes them.
pub(super) enum Input {
    Query(Uri),
    Body(Value),
}

impl Input {
    fn decode<P: DeserializeOwned>(self) -> Result<P> {
        match self {
            Self::Query(uri) => Ok(Query::try_from_uri(&uri)?.0),
            // Unlike `serde_json::from_value`, this names the invalid field.
            Self::Body(body) => Ok(Json::from_bytes(body.to_string().as_bytes())?.0),
        }
    }
}

pub(super) struct Route {
    pub(super) path: &'static str,
    /// Returns a JSON object.
    pub(super) operation: for<'a> fn(&'a mut Call, Input) -> LocalBoxFuture<'a, Result<Value>>,
}

macro_rules! routes {
    ($($path:literal => $operation:path,)+) => {
        &[$(Route {
            path: $path,
            operation: |call, input| Box::pin(async move { $operation(call, input.decode()?).await }),
        }),+]
    };
}

/// GET requests, with query parameters.
pub(super) const QUERIES: &[Route] = routes! {
    "/api/cluster" => cluster::status,
    "/api/clusters" => cluster::names,
    "/api/doctor" => doctor::findings,
    "/api/maintenance" => maintenance::overview,
    "/api/maintenance/host" => maintenance::may_stop,
    "/api/drain" => maintenance::drain_status,
    "/api/pending" => maintenance::pending_messages,
    "/api/topics" => topics::list,
    "/api/topic" => topics::detail,
    "/api/topic/choices" => topic_config::choices,
    "/api/topic/config" => topic_config::get,
    "/api/topic/lite" => lite::of_parent,
    "/api/groups" => groups::list,
    "/api/group" => groups::detail,
    "/api/group/config" => group_config::get,
    "/api/group/lag" => explain::lag,
    "/api/group/lite" => lite::of_group,
    "/api/group/readers" => groups::readers,
    "/api/group/reset-preview" => groups::preview_reset,
    "/api/messages" => messages::search,
    "/api/message/history" => explain::history,
    "/api/dead-letters" => dead_letters::list,
    "/api/dead-letters/messages" => dead_letters::of_group,
    "/api/quotas" => quotas::list,
    "/api/users" => users::list,
};

/// POST requests, with a JSON body. They change the cluster.
pub(super) const ACTIONS: &[Route] = routes! {
    "/api/cluster/transfer-leader" => cluster::transfer_leader,
    "/api/maintenance/start" => maintenance::start,
    "/api/maintenance/end" => maintenance::end,
    "/api/drain/start" => maintenance::start_drain,
    "/api/drain/cancel" => maintenance::cancel_drain,
    "/api/topics" => topic_config::create,
    "/api/topic/update" => topic_config::update,
    "/api/topic/delete" => topic_config::delete,
    "/api/groups" => group_config::create,
    "/api/group/update" => group_config::update,
    "/api/group/delete" => group_config::delete,
    "/api/group/reset-offsets" => groups::reset_offsets,
    "/api/group/skip-message" => explain::skip,
    "/api/group/pause" => explain::pause,
    "/api/messages" => messages::send,
    "/api/dead-letters/redeliver" => dead_letters::redeliver,
    "/api/quotas" => quotas::update,
    "/api/users" => users::create,
    "/api/user/update" => users::update,
    "/api/user/delete" => users::delete,
    "/api/user/grant" => users::grant,
    "/api/user/revoke" => users::revoke,
};
