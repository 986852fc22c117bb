//! The consumer groups of a broker.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::{Arc, RwLock, RwLockReadGuard, RwLockWriteGuard};

use imbl::OrdMap;
use quorate_base::env::{read_lock, write_lock};
use quorate_base::model::limits::Usage;
use quorate_base::model::{DataVersion, Group, PhysicalOffset, SubscriptionGroupConfig, Topic};
use quorate_protocol::remoting::body::{FirstStart, SubscriptionGroupWrapper};

use super::dirty::Dirty;
use super::first_starts::{FirstStarts, StartChange};

/// Bit of a forbidden topic that stands for reading. Source: RocketMQ `PermName.INDEX_PERM_READ`.
const READ_BIT: u32 = 2;
/// The bit of a paused topic. Apache RocketMQ ignores it.
const PAUSE_BIT: u32 = 16;

/// Groups by name.
#[derive(Debug)]
pub struct Groups {
    /// New groups that count against their limit before they are committed.
    pub admitted: Usage,
    table: RwLock<Table>,
    dirty: Dirty,
}

/// All groups at one moment. A clone takes constant time and is not affected by later changes.
#[derive(Debug, Clone)]
pub(super) struct Table {
    groups: OrdMap<Group, Arc<SubscriptionGroupConfig>>,
    forbidden: OrdMap<Group, BTreeMap<Topic, i32>>,
    /// The number of topics in `forbidden`, over all groups.
    permissions: usize,
    first_starts: FirstStarts,
    version: DataVersion,
}

impl Table {
    fn new(saved: SubscriptionGroupWrapper) -> Self {
        // An operator may have removed a group from the file.
        let starts = saved.quorate_first_starts.into_iter();
        let first_starts =
            FirstStarts::new(starts.filter(|(name, _)| saved.subscription_group_table.contains_key(name)));
        let groups = saved
            .subscription_group_table
            .into_iter()
            .map(|(name, mut config)| {
                config.group_name = name.clone();
                (name, Arc::new(config))
            })
            .collect();
        let permissions = saved.forbidden_table.values().map(BTreeMap::len).sum();
        Self {
            groups,
            permissions,
            first_starts,
            forbidden: saved.forbidden_table.into_iter().collect(),
            version: saved.data_version,
        }
    }

    /// Returns the table in the form of subscriptionGroup.json.
    pub(super) fn saved(&self) -> SubscriptionGroupWrapper {
        SubscriptionGroupWrapper {
            data_version: self.version,
            quorate_first_starts: self.first_starts.saved(),
            forbidden_table: self
                .forbidden
                .iter()
                .map(|(name, topics)| (name.clone(), topics.clone()))
                .collect(),
            subscription_group_table: self
                .groups
                .iter()
                .map(|(name, config)| (name.clone(), SubscriptionGroupConfig::clone(config)))
                .collect(),
        }
    }
}

/// Returns whether a group may read a topic, by the table of what groups must not do.
pub fn is_readable(forbidden: &BTreeMap<Group, BTreeMap<Topic, i32>>, group: &Group, topic: &Topic) -> bool {
    allows_reading(forbidden.get(group), topic)
}

/// Like [`is_readable`], for a pause.
pub fn is_paused(forbidden: &BTreeMap<Group, BTreeMap<Topic, i32>>, group: &Group, topic: &Topic) -> bool {
    has_bit(forbidden.get(group), topic, PAUSE_BIT)
}

fn allows_reading(forbidden: Option<&BTreeMap<Topic, i32>>, topic: &Topic) -> bool {
    !has_bit(forbidden, topic, READ_BIT)
}

fn has_bit(forbidden: Option<&BTreeMap<Topic, i32>>, topic: &Topic, bit: u32) -> bool {
    forbidden.and_then(|topics| topics.get(topic)).is_some_and(|bits| bits >> bit & 1 == 1)
}

impl Groups {
    pub(super) fn new(saved: SubscriptionGroupWrapper) -> Self {
        Self { admitted: Usage::default(), table: RwLock::new(Table::new(saved)), dirty: Dirty::default() }
    }

    /// Replaces all groups.
    pub(super) fn replace(&self, saved: SubscriptionGroupWrapper) {
        *self.write() = Table::new(saved);
        self.dirty.mark();
    }

    /// Returns the settings of a group.
    pub fn get(&self, group: &Group) -> Option<Arc<SubscriptionGroupConfig>> {
        self.read().groups.get(group).cloned()
    }

    /// Returns the number of groups.
    pub fn count(&self) -> usize {
        self.read().groups.len()
    }

    /// Returns the number of read permissions that were set, one per group and topic.
    pub fn permission_count(&self) -> usize {
        self.read().permissions
    }

    /// Returns whether a read permission was set for the group and topic.
    pub fn has_permission_entry(&self, group: &Group, topic: &Topic) -> bool {
        self.read().forbidden.get(group).is_some_and(|topics| topics.contains_key(topic))
    }

    /// Returns all groups, by name.
    pub fn all(&self) -> Vec<Arc<SubscriptionGroupConfig>> {
        self.view().groups.values().cloned().collect()
    }

    /// Returns whether a group may read a topic.
    pub fn is_readable(&self, group: &Group, topic: &Topic) -> bool {
        allows_reading(self.read().forbidden.get(group), topic)
    }

    /// Returns whether the deliveries of a topic to a group are paused.
    pub fn is_paused(&self, group: &Group, topic: &Topic) -> bool {
        has_bit(self.read().forbidden.get(group), topic, PAUSE_BIT)
    }

    /// Returns the topics whose deliveries to a group are paused.
    pub fn paused_topics(&self, group: &Group) -> Vec<Topic> {
        let state = self.read();
        let bits = state.forbidden.get(group);
        bits.into_iter()
            .flat_map(|bits| bits.keys())
            .filter(|topic| has_bit(bits, topic, PAUSE_BIT))
            .cloned()
            .collect()
    }

    /// Inspects the record of a group's creation, if it has one.
    pub fn first_start<T>(&self, group: &Group, inspect: impl FnOnce(&FirstStart) -> T) -> Option<T> {
        self.read().first_starts.get(group).map(inspect)
    }

    /// Returns the oldest group from a position on that has a record and has never had an offset, and the position of its creation.
    pub fn oldest_unstarted(&self, from: PhysicalOffset) -> Option<(Group, PhysicalOffset)> {
        self.read().first_starts.oldest_unstarted(from)
    }

    /// Returns all groups with the version that they have together.
    pub fn snapshot(&self) -> SubscriptionGroupWrapper {
        self.view().saved()
    }

    /// Like [`Groups::snapshot`], for the positions that `choose` derives from the number of groups and the version. Also returns that number.
    pub fn page(
        &self,
        choose: &dyn Fn(usize, DataVersion) -> Range<usize>,
    ) -> (SubscriptionGroupWrapper, usize) {
        let table = self.view();
        let (total, mut page) = (table.groups.len(), SubscriptionGroupWrapper::default());
        let range = choose(total, table.version);
        for (name, config) in table.groups.iter().skip(range.start).take(range.len()) {
            page.subscription_group_table.insert(name.clone(), SubscriptionGroupConfig::clone(config));
            page.quorate_first_starts
                .extend(table.first_starts.get(name).map(|start| (name.clone(), start.clone())));
            page.forbidden_table
                .extend(table.forbidden.get(name).map(|topics| (name.clone(), topics.clone())));
        }
        (SubscriptionGroupWrapper { data_version: table.version, ..page }, total)
    }

    pub(super) fn view(&self) -> Table {
        self.read().clone()
    }

    pub(super) fn put(&self, config: SubscriptionGroupConfig, now_ms: i64) {
        let mut table = self.write();
        table.groups.insert(config.group_name.clone(), Arc::new(config));
        table.version.advance(now_ms, 0);
        self.dirty.mark();
    }

    /// `has_offsets` tells whether a new group has kept the offsets of an earlier one.
    pub(super) fn change_start(
        &self,
        change: &StartChange,
        has_offsets: impl Fn(&Group) -> bool,
        now_ms: i64,
    ) {
        let is_started =
            matches!(change, StartChange::Create { config, .. } if has_offsets(&config.group_name));
        let mut table = self.write();
        match change {
            StartChange::Create { config, position } if table.groups.get(&config.group_name).is_none() => {
                let (position, started_ms) = (position.0, is_started.then_some(now_ms));
                let start = FirstStart { position, started_ms, ..FirstStart::default() };
                table.first_starts.put(&config.group_name, Some(start));
                table.groups.insert(config.group_name.clone(), Arc::new(config.clone()));
            }
            StartChange::Subscribe { group, topics } => table.first_starts.subscribe(group, topics),
            StartChange::Put { group, start } if table.groups.get(group).is_some() => {
                table.first_starts.put(group, start.clone());
            }
            StartChange::Create { .. } | StartChange::Put { .. } => return,
        }
        table.version.advance(now_ms, 0);
        self.dirty.mark();
    }

    /// Records that a group has an offset.
    pub(super) fn started(&self, group: &Group, now_ms: i64) {
        let unstarted = self.first_start(group, |start| start.started_ms.is_none().then(|| start.clone()));
        if let Some(start) = unstarted.flatten() {
            let start = Some(FirstStart { started_ms: Some(now_ms), ..start });
            self.change_start(&StartChange::Put { group: group.clone(), start }, |_| true, now_ms);
        }
    }

    pub(super) fn limit_first_starts(&self, end: PhysicalOffset) {
        let mut table = self.write();
        for (group, start) in table.first_starts.saved().into_iter().filter(|(_, it)| it.position > end.0) {
            table.first_starts.put(&group, Some(FirstStart { position: end.0, ..start }));
            self.dirty.mark();
        }
    }

    pub(super) fn remove(&self, group: &Group, now_ms: i64) {
        let mut table = self.write();
        let known = table.groups.remove(group).is_some();
        table.first_starts.put(group, None);
        let forbidden = table.forbidden.remove(group);
        table.permissions -= forbidden.as_ref().map_or(0, |topics| topics.len());
        if forbidden.is_some() || known {
            table.version.advance(now_ms, 0);
            self.dirty.mark();
        }
    }

    pub(super) fn set_readable(&self, group: &Group, topic: &Topic, readable: bool, now_ms: i64) {
        self.set_bit(group, topic, (READ_BIT, !readable), now_ms);
    }

    pub(super) fn set_paused(&self, group: &Group, topic: &Topic, is_paused: bool, now_ms: i64) {
        self.set_bit(group, topic, (PAUSE_BIT, is_paused), now_ms);
    }

    fn set_bit(&self, group: &Group, topic: &Topic, (bit, is_set): (u32, bool), now_ms: i64) {
        let mut table = self.write();
        let topics = table.forbidden.entry(group.clone()).or_default();
        let is_new = !topics.contains_key(topic);
        let bits = topics.entry(topic.clone()).or_default();
        *bits = if is_set { *bits | 1 << bit } else { *bits & !(1 << bit) };
        table.permissions += usize::from(is_new);
        table.version.advance(now_ms, 0);
        self.dirty.mark();
    }

    pub(super) fn dirty(&self) -> &Dirty {
        &self.dirty
    }

    fn read(&self) -> RwLockReadGuard<'_, Table> {
        read_lock(&self.table)
    }

    fn write(&self) -> RwLockWriteGuard<'_, Table> {
        write_lock(&self.table)
    }
}
