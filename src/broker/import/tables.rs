//! The source's metadata and progress, and the commands that make the group's equal to them.

use std::collections::{BTreeMap, BTreeSet};

use futures_util::future::{try_join, try_join3, try_join4};
use quorate_auth::Change;
use quorate_base::model::{QueueId, QueueOffset, Topic, system_topic};
use quorate_metadata::import::ImportChange;
use quorate_metadata::{HistoryChange, MetadataCommand, OffsetTable, TimerClaim, offset_table};
use quorate_protocol::remoting::RequestCode;
use quorate_protocol::remoting::body::{
    ConsumerOffsetSerializeWrapper, DelayOffsetSerializeWrapper, QuotaList, RequestModes,
    SubscriptionGroupWrapper, TopicStartTable, TopicTable,
};

use super::error::Result;
use super::source::Source;
use crate::cluster::slave::requests::{answer, ask, ask_if_supported, ask_in_parts};
use crate::cluster::slave::users::{self, UserList};
use crate::cluster::slave::{progress, quotas, tables};
use crate::cluster::timer_checkpoint;
use crate::context::Context;

/// They may be applied only after the log has been copied up to an end that was read after them.
pub(super) struct Tables {
    pub(super) topics: TopicTable,
    pub(super) groups: SubscriptionGroupWrapper,
    pub(super) users: UserList,
    pub(super) offsets: OffsetTable,
    pub(super) delay: BTreeMap<u32, QueueOffset>,
    modes: Option<RequestModes>,
    quotas: Option<QuotaList>,
    starts: Option<TopicStartTable>,
    timers: Option<(TimerClaim, Option<QueueOffset>)>,
}

impl Tables {
    pub(super) async fn fetch(source: &Source) -> Result<Self> {
        let (client, address) = (&source.client, source.address.as_str());
        let definitions = try_join4(
            ask_in_parts::<TopicTable>(client, address),
            ask_in_parts::<SubscriptionGroupWrapper>(client, address),
            ask_if_supported::<RequestModes>(client, address, RequestCode::GetAllMessageRequestMode),
            fetch_users(source),
        );
        let extensions = async {
            if !source.is_quorate() {
                return Ok((None, None));
            }
            let quotas = ask_if_supported::<QuotaList>(client, address, RequestCode::GetQuotas);
            try_join(
                quotas,
                ask_if_supported::<TopicStartTable>(client, address, RequestCode::GetTopicStarts),
            )
            .await
        };
        let ((topics, groups, modes, users), (quotas, starts)) = try_join(definitions, extensions).await?;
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

    /// Returns whether the source would list this topic if it existed there, and the group does not create it by itself.
    pub(super) fn lacks(&self, context: &Context, topic: &Topic) -> bool {
        if self.topics.topic_config_table.contains_key(topic) {
            return false;
        }
        let (config, name) = (context.config(), topic.as_str());
        let is_own = system_topic::is_system(name)
            || name.strip_suffix("_REPLY_TOPIC").unwrap_or(name) == config.broker_cluster_name
            || name == config.broker_name
            || name == config.msg_trace_topic_name;
        !is_own && !topic.is_light()
    }

    /// Returns the changes of everything but the progress. Topics are deleted elsewhere.
    pub(super) fn definition_changes(&self, context: &Context) -> Vec<MetadataCommand> {
        let mut changes = context.metadata.topics().changes_to(self.topics.clone());
        tables::follow_groups(context, self.groups.clone(), true, &mut changes);
        changes.retain(
            |change| !matches!(change, MetadataCommand::DeleteGroup { group, .. } if group.is_built_in()),
        );
        if let Some(modes) = &self.modes {
            tables::follow_modes(context, modes.clone(), true, &mut changes);
        }
        if let Some(list) = &self.quotas {
            changes.extend(quotas::changes_to(context, list.quotas.clone()));
        }
        changes.extend(self.user_changes(context));
        changes.extend(self.stale_offsets(context));
        changes
    }

    /// The users that were created in the group stay, so that its administrator keeps access.
    fn user_changes(&self, context: &Context) -> Vec<MetadataCommand> {
        let (ours, imported) = (context.metadata.users().view(), context.metadata.import().users());
        let mut changes = Vec::new();
        for (name, user) in &self.users.users {
            if context.access.is_internal_user(name) {
                continue;
            }
            if !imported.contains(name) {
                changes.push(ImportChange::User { name: name.clone(), is_imported: true }.into());
            }
            if ours.get(name).is_none_or(|known| **known != *user) {
                changes.push(Change::Put(user.clone()).into());
            }
        }
        for name in imported.into_iter().filter(|name| !self.users.users.contains_key(name)) {
            changes.push(match ours.get(&name) {
                Some(_) => Change::Delete(name).into(),
                None => ImportChange::User { name, is_imported: false }.into(),
            });
        }
        changes
    }

    /// An offset that the source has dropped would make its group skip messages.
    fn stale_offsets(&self, context: &Context) -> Vec<MetadataCommand> {
        let mut queues = BTreeSet::new();
        for (key, ours) in offset_table(context.metadata.offsets().snapshot()) {
            let theirs = self.offsets.get(&key);
            let stale = ours.into_keys().filter(|id| theirs.is_none_or(|theirs| !theirs.contains_key(id)));
            queues.extend(stale.map(|id| (key.0.clone(), id.0)));
        }
        queues
            .into_iter()
            .map(|(topic, queue_id)| ImportChange::ForgetOffsets { topic, queue_id }.into())
            .collect()
    }

    /// Call it after the definitions are applied, which can remove progress.
    pub(super) fn progress_changes(&self, context: &Context) -> Vec<MetadataCommand> {
        let (metadata, mut changes) = (&context.metadata, Vec::new());
        for ((topic, group), theirs) in &self.offsets {
            let ours = metadata.offsets().of_topic(group, topic);
            for (&queue_id, &offset) in theirs.iter().filter(|(id, offset)| ours.get(*id) != Some(*offset)) {
                changes.push(MetadataCommand::CommitOffset {
                    group: group.clone(),
                    topic: topic.clone(),
                    queue_id,
                    offset,
                });
            }
        }
        for (&level, &offset) in
            self.delay.iter().filter(|(level, offset)| metadata.delay().get(**level) < **offset)
        {
            changes.push(MetadataCommand::CommitDelay { level, offset });
        }
        if let Some((claim, first_pending)) = self.timers {
            let ours = metadata.timers().progress();
            let (mut merged, first_pending) = (ours.clone(), first_pending.unwrap_or(ours.first_pending));
            merged.add(claim, first_pending);
            if merged != ours {
                changes.push(MetadataCommand::CommitTimers { claim, first_pending });
            }
        }
        let history = metadata.history().view();
        for (topic, starts) in self.starts.iter().flat_map(|table| &table.starts) {
            let ours = |id: u32| history.topics.get(topic).map_or(0, |ours| ours.start(QueueId(id)).0);
            if metadata.topics().get(topic).is_some() && starts.iter().any(|(id, start)| ours(*id) < *start) {
                let starts = BTreeMap::from([(topic.clone(), starts.clone())]);
                changes.push(MetadataCommand::ChangeHistory(Box::new(HistoryChange {
                    starts,
                    ..HistoryChange::default()
                })));
            }
        }
        changes
    }
}

/// A source without authentication has no users that matter, and ACL 1.0 has its accounts in files.
async fn fetch_users(source: &Source) -> std::result::Result<UserList, String> {
    if !source.has("authenticationEnabled") {
        return Ok(UserList::default());
    }
    users::fetch(&source.client, &source.address, source.has("authorizationEnabled") || source.is_quorate())
        .await
}
