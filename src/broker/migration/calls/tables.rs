//! Reads the source's metadata and progress, with the requests of a slave.

use std::collections::BTreeMap;

use futures_util::TryFutureExt;
use futures_util::future::{try_join, try_join3, try_join4};
use quorate_base::model::QueueOffset;
use quorate_client::request;
use quorate_config::source::Release;
use quorate_metadata::{OffsetTable, TimerClaim, offset_table};
use quorate_protocol::remoting::body::{
    QuotaList, RequestModes, SubscriptionGroupWrapper, TopicStartTable, TopicTable,
};

use super::source::{Source, ask};
use crate::cluster::timer_checkpoint;
use crate::slave::users::{self, UserList};
use crate::slave::{master_at, progress};

/// They may be applied only after the log has been copied up to an end that was read after them.
pub(crate) struct Tables {
    pub(crate) topics: TopicTable,
    pub(crate) groups: SubscriptionGroupWrapper,
    pub(crate) users: UserList,
    pub(crate) offsets: OffsetTable,
    pub(crate) delay: BTreeMap<u32, QueueOffset>,
    pub(crate) modes: Option<RequestModes>,
    pub(crate) quotas: Option<QuotaList>,
    pub(crate) starts: Option<TopicStartTable>,
    pub(crate) timers: Option<(TimerClaim, Option<QueueOffset>)>,
    /// The source moves a consumer that is beyond the end of a complete queue to its start, instead of its end.
    pub(crate) rewinds_overflow: bool,
}

impl Tables {
    pub(crate) async fn fetch(source: &Source) -> Result<Self, String> {
        let peer = master_at(&source.client, &source.address);
        let modes = async {
            // Up to 4.9.0, a broker does not respond to an unknown request.
            if source.is_before(Release(500)) {
                return Ok(None);
            }
            peer.ask_if_supported(request::get_all_message_request_mode()).await
        };
        let tables = try_join3(peer.topics(), peer.consumer_groups(), modes);
        let quotas = async {
            if !source.is_quorate() {
                return Ok(None);
            }
            Ok(peer.ask_if_supported(request::get_quotas()).await?)
        };
        let definitions = try_join4(tables.err_into(), fetch_users(source), quotas, source.topic_starts());
        // The source can take as long to encode these as all the rest.
        let offsets = ask(peer, request::get_all_consumer_offset()).map_ok(offset_table);
        let (offsets, ((topics, groups, modes), users, quotas, starts)) =
            try_join(offsets, definitions).await?;
        // Last, because what the source redelivers from now on is delivered twice.
        let (delay, timers) = try_join(ask(peer, request::get_all_delay_offset()), async {
            if !source.has("timerWheelEnable") {
                return Ok(None);
            }
            Ok(timer_checkpoint::claim_of_master(&ask(peer, request::get_timer_check_point()).await?))
        })
        .await?;
        let delay = progress::by_level(delay);
        let rewinds_overflow = source.is_before(Release(494));
        Ok(Self { topics, groups, users, offsets, delay, modes, quotas, starts, timers, rewinds_overflow })
    }
}

/// A source without authentication has no users that matter, and ACL 1.0 has its accounts in files.
async fn fetch_users(source: &Source) -> Result<UserList, String> {
    if !source.has("authenticationEnabled") {
        return Ok(UserList::default());
    }
    users::fetch(&source.client, &source.address, source.has("authorizationEnabled") || source.is_quorate())
        .await
}
