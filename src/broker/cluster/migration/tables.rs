//! Reads the source's metadata and progress, with the requests of a slave.

use std::collections::BTreeMap;

use futures_util::future::{try_join3, try_join4};
use quorate_base::model::QueueOffset;
use quorate_metadata::{OffsetTable, TimerClaim, offset_table};
use quorate_protocol::remoting::RequestCode;
use quorate_protocol::remoting::body::{
    ConsumerOffsetSerializeWrapper, DelayOffsetSerializeWrapper, QuotaList, RequestModes,
    SubscriptionGroupWrapper, TopicStartTable, TopicTable,
};

use super::source::Source;
use crate::cluster::slave::progress;
use crate::cluster::slave::requests::{answer, ask, ask_if_supported, ask_in_parts};
use crate::cluster::slave::users::{self, UserList};
use crate::cluster::timer_checkpoint;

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
}

impl Tables {
    pub(crate) async fn fetch(source: &Source) -> Result<Self, String> {
        let (client, address) = (&source.client, source.address.as_str());
        let definitions = try_join4(
            ask_in_parts::<TopicTable>(client, address),
            ask_in_parts::<SubscriptionGroupWrapper>(client, address),
            ask_if_supported::<RequestModes>(client, address, RequestCode::GetAllMessageRequestMode),
            fetch_users(source),
        );
        let quotas = async {
            if !source.is_quorate() {
                return Ok(None);
            }
            ask_if_supported::<QuotaList>(client, address, RequestCode::GetQuotas).await
        };
        let ((topics, groups, modes, users), quotas, starts) =
            try_join3(definitions, quotas, source.topic_starts()).await?;
        // Last, because what the source redelivers from now on is delivered twice.
        let (offsets, delay, timers) = try_join3(
            ask::<ConsumerOffsetSerializeWrapper>(client, address, RequestCode::GetAllConsumerOffset),
            ask::<DelayOffsetSerializeWrapper>(client, address, RequestCode::GetAllDelayOffset),
            async {
                if !source.has("timerWheelEnable") {
                    return Ok(None);
                }
                let response = answer(client, address, RequestCode::GetTimerCheckPoint).await;
                response.map(|response| timer_checkpoint::claim_of_master(&response.body.to_bytes()))
            },
        )
        .await?;
        let (offsets, delay) = (offset_table(offsets), progress::by_level(delay));
        Ok(Self { topics, groups, users, offsets, delay, modes, quotas, starts, timers })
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
