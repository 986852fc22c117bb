//! The commands that make the group's metadata and progress equal to the source's.

use std::collections::{BTreeMap, BTreeSet};

use quorate_auth::Change;
use quorate_base::model::{Group, QueueId, QueueOffset, Topic, system_topic};
use quorate_metadata::import::ImportChange;
use quorate_metadata::{HistoryChange, MetadataCommand, REVIVE_GROUP, TimerClaim};

use crate::context::Context;
use crate::migration::calls::tables::Tables;
use crate::slave::{quotas, tables};

/// An offset that the source and the group do not share, with the source's value.
pub(super) type DifferentOffset = (Topic, Group, QueueId, Option<QueueOffset>);

impl Tables {
    /// Visits every offset, so callers share the result until they change one.
    pub(super) fn different_offsets(&self, context: &Context) -> Vec<DifferentOffset> {
        context.metadata.offsets().differences(&self.offsets)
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
    pub(super) fn definition_changes(
        &self,
        context: &Context,
        different: &[DifferentOffset],
    ) -> Vec<MetadataCommand> {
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
        changes.extend(stale_offsets(different));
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

    /// Returns the offset that the group keeps. One beyond the end of its queue would skip the next messages, so it moves to where
    /// the source would send its consumer now.
    fn repaired(
        &self,
        context: &Context,
        (topic, queue_id): (&Topic, QueueId),
        group: &Group,
        offset: QueueOffset,
    ) -> Option<QueueOffset> {
        let (min, max) = context.local_bounds(topic, queue_id);
        // That group's offsets are those of the last records that are done.
        let end = QueueOffset(max.0.checked_sub(u64::from(group.as_str() == REVIVE_GROUP))?);
        let rewinds = offset > end && self.rewinds_overflow && min.0 == 0 && !group.is_built_in();
        Some(if rewinds { min } else { offset.min(end) })
    }

    /// Call it after the definitions are applied, which can remove progress.
    pub(super) fn progress_changes(
        &self,
        context: &Context,
        different: &[DifferentOffset],
    ) -> Vec<MetadataCommand> {
        let (metadata, mut changes) = (&context.metadata, Vec::new());
        for (topic, group, queue_id, theirs) in different.iter().cloned() {
            let offset = theirs.and_then(|theirs| self.repaired(context, (&topic, queue_id), &group, theirs));
            if let Some(offset) =
                offset.filter(|offset| metadata.offsets().get(&group, &topic, queue_id) != Some(*offset))
            {
                changes.push(MetadataCommand::CommitOffset { group, topic, queue_id, offset });
            }
        }
        let schedule = Topic::new(system_topic::SCHEDULE);
        for (&level, &theirs) in &self.delay {
            let offset = theirs.min(context.local_bounds(&schedule, QueueId(level.saturating_sub(1))).1);
            if metadata.delay().get(level) < offset {
                changes.push(MetadataCommand::CommitDelay { level, offset });
            }
        }
        if let Some((claim, first_pending)) = self.timers {
            let ours = metadata.timers().progress();
            // Quorate's checkpoint omits the last delivered slot, and a loaded wheel drops only what a claim covers.
            let last_slot =
                first_pending.map(|scanned| TimerClaim { due_ms: claim.due_ms + 1, scanned, ..claim });
            let first_pending = first_pending.unwrap_or(ours.first_pending);
            for claim in last_slot.filter(|slot| slot.scanned.0 > 0).into_iter().chain([claim]) {
                let mut merged = ours.clone();
                merged.add(claim, first_pending);
                if merged != ours {
                    changes.push(MetadataCommand::CommitTimers { claim, first_pending });
                }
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

/// An offset that the source has dropped would make its group skip messages.
fn stale_offsets(different: &[DifferentOffset]) -> Vec<MetadataCommand> {
    let dropped = different.iter().filter(|(.., theirs)| theirs.is_none());
    let queues = BTreeSet::from_iter(dropped.map(|(topic, _, id, _)| (topic.clone(), id.0)));
    queues
        .into_iter()
        .map(|(topic, queue_id)| ImportChange::ForgetOffsets { topic, queue_id }.into())
        .collect()
}
