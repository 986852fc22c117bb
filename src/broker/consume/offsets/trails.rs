//! Keeps the trails of consumer groups (`metadata/trail.rs`) ahead of their offsets.
//!
//! The leader proposes each step before the offset that it explains, so a trail never lacks an exception below a committed offset.

use std::collections::BTreeSet;
use std::ops::Range;
use std::sync::Arc;

use quorate_base::model::{Group, QueueId, QueueOffset, Topic, lite};
use quorate_metadata::trail::{Gap, OPEN_END, Trail, TrailFilter, TrailOffsets, TrailStep};
use quorate_metadata::{ClientChange, MetadataCommand};
use quorate_replication::{Error, LeaderPermit};

use super::commits::Key;
use crate::clients::registry::Clients;
use crate::clients::subscriptions;
use crate::context::Context;

/// Beyond this many ranges of one skip, a single unrecorded gap covers them.
const SKIPPED_RANGES_MAX: usize = 8;

#[derive(Debug)]
pub(crate) struct Trails {
    pub(crate) context: Arc<Context>,
    pub(crate) clients: Arc<Clients>,
}

impl Trails {
    /// Call this immediately before a consumer's commit is proposed.
    ///
    /// `elsewhere` has the filters of the members at the follower that forwarded it. They may have pulled there, unknown to the leader.
    /// It has an unrecorded one if the sender is no member.
    pub(super) fn committing(
        &self,
        permit: LeaderPermit,
        key: &Key,
        offset: QueueOffset,
        elsewhere: &[TrailFilter],
    ) -> Result<(), Error> {
        let ((group, topic, id), offsets) = (key, self.context.metadata.offsets());
        let (before, queue_id) = (offsets.get(group, topic, *id), id.0);
        if before == Some(offset) || !is_kept(key) {
            return Ok(());
        }
        let (trail, from) = (offsets.trail(group, topic), before.unwrap_or(offset));
        let members = self.clients.consumers(group).filter(|_| !elsewhere.contains(&TrailFilter::Unrecorded));
        let steps = match members.and_then(|members| members.push_filter(topic)) {
            _ if offset < from => vec![TrailStep::Rewind { queue_id, to: offset.0, is_certain: false }],
            Some(filter) => self.reading(&trail, key, from..offset, (&filter, elsewhere)),
            None if trail.open_gap(*id).is_some_and(|start| start <= from.0) => Vec::new(),
            None => vec![TrailStep::Gap { queue_id, offsets: from.0..OPEN_END, gap: Gap::Unrecorded }],
        };
        self.propose(permit, change(key, steps))
    }

    /// Call this before a pop moves a group's offset.
    pub(crate) fn popping(
        &self,
        permit: LeaderPermit,
        key: &Key,
        offsets: Range<QueueOffset>,
        filter: &TrailFilter,
    ) -> Result<(), Error> {
        if !is_kept(key) {
            return Ok(());
        }
        let trail = self.context.metadata.offsets().trail(&key.0, &key.1);
        self.propose(permit, change(key, self.reading(&trail, key, offsets, (filter, &[]))))
    }

    pub(crate) fn propose(&self, permit: LeaderPermit, change: Option<MetadataCommand>) -> Result<(), Error> {
        change.map_or(Ok(()), |change| self.context.replication.change(permit, change).map(drop))
    }

    /// Returns what a trail lacks to explain that a member with `filter` reads some offsets of a queue.
    fn reading(
        &self,
        trail: &Trail,
        key: &Key,
        Range { start: from, end }: Range<QueueOffset>,
        (filter, elsewhere): (&TrailFilter, &[TrailFilter]),
    ) -> Vec<TrailStep> {
        let ((group, topic, id), context) = (key, &self.context);
        let mut steps = Vec::new();
        if trail.open_gap(*id).is_some_and(|start| start <= end.0) {
            steps.push(TrailStep::Close { queue_id: id.0, at: from.0 });
        }
        if trail.has_filter_after(*id, from.0) {
            steps.push(TrailStep::Rewind { queue_id: id.0, to: from.0, is_certain: false });
        }
        let differs = || self.clients.consumers(group).is_some_and(|members| members.differs_in(topic));
        if trail.filters_in_use().eq([filter]) && elsewhere.iter().all(|other| other == filter) && !differs()
        {
            return steps;
        }
        let mut filters = declared(&self.clients, group, topic);
        filters.extend(elsewhere.iter().chain([filter]).cloned());
        let filters = TrailFilter::bounded(filters);
        if BTreeSet::from_iter(trail.filters_in_use().cloned()) != filters {
            let offsets = nonzero(context.metadata.offsets().of_topic(group, topic));
            let ids = context.store().queues().ids(topic).into_iter();
            let ends = nonzero(ids.map(|id| (id, context.bounds(topic, id).1)));
            steps.push(TrailStep::Filters { filters, offsets, ends });
        }
        steps
    }
}

/// Returns the filters of the members that this replica knows.
pub(crate) fn declared(clients: &Clients, group: &Group, topic: &Topic) -> BTreeSet<TrailFilter> {
    let all = subscriptions::of_members(clients, group, topic).into_iter().filter_map(|(_, data)| data);
    TrailFilter::bounded(
        all.map(|data| TrailFilter::new(data.expression_type.as_deref(), data.sub_string.as_deref()))
            .collect(),
    )
}

/// Returns the change that precedes a group's first offset in a queue.
pub(crate) fn starting(context: &Context, key: &Key, offset: QueueOffset) -> Option<MetadataCommand> {
    moving(context, key, 0, [(0..offset.0, Gap::BeforeStart)])
}

/// Returns the change that precedes an operator's reset.
///
/// After a rewind, an open gap marks how far the group had been. A later reset does not call the messages below it skipped.
pub(crate) fn resetting(context: &Context, key: &Key, to: QueueOffset) -> Option<MetadataCommand> {
    let (offsets, to) = (context.metadata.offsets(), to.0);
    let from = offsets.get(&key.0, &key.1, key.2).unwrap_or_default().0;
    let reached = offsets.trail(&key.0, &key.1).open_gap(key.2).unwrap_or(0).max(from);
    let mark = if to < reached && is_kept(key) { reached..OPEN_END } else { 0..0 };
    moving(
        context,
        key,
        from.min(to),
        [(from..to.min(reached), Gap::Unrecorded), (reached..to, Gap::Skipped), (mark, Gap::Unrecorded)],
    )
}

/// Returns the change that precedes the skip of one message.
pub(crate) fn skipping(context: &Context, key: &Key, offset: QueueOffset) -> Option<MetadataCommand> {
    moving(context, key, offset.0, [(offset.0..offset.0 + 1, Gap::Skipped)])
}

/// Replaces the gaps from an offset on.
fn moving<const N: usize>(
    context: &Context,
    key: &Key,
    from: u64,
    gaps: [(Range<u64>, Gap); N],
) -> Option<MetadataCommand> {
    let queue_id = key.2.0;
    let gaps = gaps.into_iter().filter(|(offsets, _)| !offsets.is_empty());
    let mut steps = vec![TrailStep::Rewind { queue_id, to: from, is_certain: true }];
    steps.extend(gaps.map(|(offsets, gap)| TrailStep::Gap { queue_id, offsets, gap }));
    let is_exception =
        steps.len() > 1 || *context.metadata.offsets().trail(&key.0, &key.1) != Trail::default();
    // A lite topic has a trail only from the first message that its group skips.
    if lite::split(&key.1).is_some() && is_exception {
        steps.insert(0, TrailStep::Close { queue_id, at: 0 });
        return Some(ClientChange::Trail { group: key.0.clone(), topic: key.1.clone(), steps }.into());
    }
    change(key, steps)
}

/// Returns the change that precedes the discarding of popped messages.
pub(crate) fn discarding(key: &Key, offsets: &BTreeSet<u64>) -> Option<MetadataCommand> {
    let offsets = Vec::from_iter(offsets.iter().copied());
    let step =
        |run: &[u64], gap| TrailStep::Gap { queue_id: key.2.0, offsets: run[0]..run[run.len() - 1] + 1, gap };
    let mut steps =
        Vec::from_iter(offsets.chunk_by(|one, next| one + 1 == *next).map(|run| step(run, Gap::Skipped)));
    if steps.len() > SKIPPED_RANGES_MAX {
        steps = vec![step(&offsets, Gap::Unrecorded)];
    }
    change(key, steps)
}

fn change(key: &Key, steps: Vec<TrailStep>) -> Option<MetadataCommand> {
    let change = |steps| ClientChange::Trail { group: key.0.clone(), topic: key.1.clone(), steps }.into();
    (!steps.is_empty() && is_kept(key)).then(|| change(steps))
}

/// Light queues have no trails, because there can be millions of them.
fn is_kept((group, topic, _): &(Group, Topic, QueueId)) -> bool {
    !group.is_built_in() && !topic.is_light()
}

fn nonzero(offsets: impl IntoIterator<Item = (QueueId, QueueOffset)>) -> TrailOffsets {
    offsets.into_iter().filter(|(_, offset)| offset.0 > 0).map(|(id, offset)| (id.0, offset.0)).collect()
}
