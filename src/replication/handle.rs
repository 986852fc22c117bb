//! The interface that the broker uses, whichever the replication mode.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use quorate_base::env::{Clock, Disk, lock, spawn_blocking};
use quorate_base::metrics::Histogram;
use quorate_base::model::placement::Preference;
use quorate_base::model::{LogExtent, QueueOffset, Site, Takeover, Term, Topic};
use quorate_metadata::{Metadata, MetadataCommand, OffsetTable};
use quorate_store::{Draft, Listener, Opened, Store, StoreConfig};
use tokio::sync::watch;
use tokio::time::Instant;

use super::{
    Error, FlushMode, GroupSettings, GroupStatus, PeerAuth, PendingAppend, PendingChange, Probed,
    QueueLimits, Role, Slave, Unfit, none, raft,
};
use crate::TakeoverPlan;
use crate::generations::IfIdle;
use crate::permit::LeaderPermit;

/// As many changes of one caller are under way at a time; the queues for them have room for more.
const CHANGES_AT_A_TIME: usize = 1000;

/// The handle of all who write. Clones share one log.
#[derive(Debug, Clone)]
pub struct Replication {
    pub(super) mode: Mode,
    role: watch::Receiver<Role>,
    _threads: Option<Arc<raft::threads::Owner>>,
}

#[derive(Debug, Clone)]
pub(super) enum Mode {
    None(Arc<none::NoReplication>),
    Slave(Arc<Slave>),
    Group(Arc<raft::Group>),
}

impl Replication {
    /// Starts the mode without replicas on an opened store.
    pub fn start_none(
        opened: Opened,
        metadata: Arc<Metadata>,
        flush: FlushMode,
        limits: QueueLimits,
    ) -> std::io::Result<Self> {
        let (_, role) = watch::channel(Role::Leader(Term(0)));
        let mode = Arc::new(none::NoReplication::start(opened, metadata, flush, limits)?);
        Ok(Self { mode: Mode::None(mode), role, _threads: None })
    }

    /// Starts as the slave of another broker, on an opened store. [`Slave::follow`] begins to copy.
    pub fn start_slave(opened: Opened, metadata: Arc<Metadata>) -> std::io::Result<(Self, Arc<Slave>)> {
        let (_, role) = watch::channel(Role::Follower { term: Term(0), leader: None });
        let slave = Arc::new(Slave::start(opened, metadata)?);
        Ok((Self { mode: Mode::Slave(Arc::clone(&slave)), role, _threads: None }, slave))
    }

    /// Opens the store of a replica of a Raft group and takes part in the group.
    ///
    /// Returns when the store is recovered and the Raft port is open. [`Replication::role`] reports the leader. `auth` protects the
    /// connections between replicas.
    pub async fn start_group(
        store: StoreConfig,
        listener: Listener,
        metadata: Arc<Metadata>,
        settings: GroupSettings,
        limits: QueueLimits,
        (disk, clock): (Disk, Clock),
        auth: Option<Arc<PeerAuth>>,
    ) -> Result<Self, Error> {
        let sockets = auth.map_or(raft::Sockets::Tcp, raft::Sockets::Authenticated);
        let links = raft::Links::default();
        let start = raft::Start { store, listener, metadata, settings, limits, disk, clock, sockets, links };
        Self::start_replica(start).await
    }

    pub(super) async fn start_replica(start: raft::Start) -> Result<Self, Error> {
        let (runtimes, owner) = raft::threads::start(start.disk.threads())
            .map_err(|error| Error::Failed(format!("cannot start the threads of Raft: {error}")))?;
        let starting = runtimes.event_loop.clone().spawn(raft::Group::start(start, runtimes));
        let group = starting.await.map_err(|error| Error::Failed(error.to_string()))??;
        let role = group.role.subscribe();
        Ok(Self { mode: Mode::Group(group), role, _threads: Some(Arc::new(owner)) })
    }

    /// Returns the right to write, if this broker leads.
    pub fn permit(&self) -> Result<LeaderPermit, Error> {
        match *self.role.borrow() {
            Role::Leader(term) => Ok(self.renew(LeaderPermit::of_term(term))),
            Role::Follower { .. } => Err(Error::NotLeader),
        }
    }

    /// Returns a permit of the same term for the queues as they are now.
    pub fn renew(&self, permit: LeaderPermit) -> LeaderPermit {
        let deletions = match &self.mode {
            Mode::None(mode) => mode.generations().deletions(),
            Mode::Slave(_) => 0,
            Mode::Group(group) => group.proposer.generations().deletions(),
        };
        LeaderPermit { deletions, ..permit }
    }

    /// Returns how many light queues have a message that is not committed yet.
    pub fn light_queues_in_flight(&self) -> usize {
        match &self.mode {
            Mode::None(mode) => mode.generations().light_queues_in_flight(),
            Mode::Slave(_) => 0,
            Mode::Group(group) => group.proposer.generations().light_queues_in_flight(),
        }
    }

    /// Returns whether this broker still leads in the term of a permit.
    pub fn is_valid(&self, permit: LeaderPermit) -> bool {
        self.check(permit).is_ok()
    }

    /// Returns the role, and tells of its changes.
    pub fn role(&self) -> watch::Receiver<Role> {
        self.role.clone()
    }

    /// Returns the store, for reading.
    pub fn store(&self) -> &Arc<Store> {
        match &self.mode {
            Mode::None(mode) => mode.store(),
            Mode::Slave(slave) => slave.store(),
            Mode::Group(group) => group.store(),
        }
    }

    /// Saves the tables, and makes the log durable before. Blocks on the disk.
    pub fn save_tables(&self) -> Result<(), Error> {
        match &self.mode {
            Mode::None(mode) => mode.save_tables(),
            Mode::Slave(slave) => slave.save_tables(),
            Mode::Group(group) => group.save_tables(),
        }
    }

    /// Hands in a draft. When this returns, its place in the order of the log is fixed; waits while too much is
    /// queued, and gives up with [`Error::Busy`].
    pub async fn append(&self, permit: LeaderPermit, draft: Draft) -> Result<PendingAppend, Error> {
        self.append_by(permit, draft, None, None).await
    }

    /// Returns how long an append would take to commit, if the log has a backlog.
    pub fn backlog(&self, now: Instant) -> Option<Duration> {
        match &self.mode {
            Mode::None(mode) => mode.backlog(now),
            Mode::Slave(_) => None,
            Mode::Group(group) => group.proposer.backlog(now),
        }
    }

    /// Hands in a draft and a change that are committed together or not at all.
    pub async fn append_with(
        &self,
        permit: LeaderPermit,
        draft: Draft,
        command: MetadataCommand,
    ) -> Result<PendingAppend, Error> {
        self.append_by(permit, draft, Some(command), None).await
    }

    /// Commits a change, with the messages that belong to it if there are any, and waits for it.
    pub async fn commit(
        &self,
        permit: LeaderPermit,
        draft: Option<Draft>,
        command: MetadataCommand,
    ) -> Result<(), Error> {
        match draft {
            Some(draft) => self.append_with(permit, draft, command).await?.committed().await.map(|_| ()),
            None => self.change(permit, command)?.committed().await,
        }
    }

    /// Like [`Self::append_with`]. A draft that cannot be committed by `deadline` fails with [`Error::Busy`], and is not stored.
    pub async fn append_by(
        &self,
        permit: LeaderPermit,
        draft: Draft,
        command: Option<MetadataCommand>,
        deadline: Option<Instant>,
    ) -> Result<PendingAppend, Error> {
        self.check(permit)?;
        match &self.mode {
            Mode::None(mode) => mode.append(permit, draft, command, deadline).await,
            Mode::Slave(_) => Err(Error::NotLeader),
            Mode::Group(group) => group.proposer.append(permit, draft, command, deadline).await,
        }
    }

    /// Hands in a change of topics, groups, offsets or shared settings.
    pub fn change(&self, permit: LeaderPermit, command: MetadataCommand) -> Result<PendingChange, Error> {
        self.change_if(permit, command, None)
    }

    /// Hands in the deletion of a light queue that ended at `end` after the permit was issued. Fails with [`Error::Superseded`] if it has
    /// been deleted or written since, or is about to be.
    pub fn delete_idle(
        &self,
        permit: LeaderPermit,
        queue: Topic,
        end: QueueOffset,
    ) -> Result<PendingChange, Error> {
        let if_idle = IfIdle { queues: self.store().queues(), end };
        self.change_if(permit, MetadataCommand::DeleteTopic(queue), Some(if_idle))
    }

    fn change_if(
        &self,
        permit: LeaderPermit,
        command: MetadataCommand,
        if_idle: Option<IfIdle<'_>>,
    ) -> Result<PendingChange, Error> {
        self.check(permit)?;
        match &self.mode {
            Mode::None(mode) => mode.change(permit, (command, if_idle)),
            Mode::Slave(_) => Err(Error::NotLeader),
            Mode::Group(group) => group.proposer.change(permit, (command, if_idle)),
        }
    }

    /// Commits changes together, so that tables are saved once for many of them. If one fails, any of the others may be carried out.
    pub async fn change_all(
        &self,
        permit: LeaderPermit,
        commands: Vec<MetadataCommand>,
    ) -> Result<(), Error> {
        let mut commands = commands.into_iter().peekable();
        while commands.peek().is_some() {
            let handed_in = commands.by_ref().take(CHANGES_AT_A_TIME);
            let pending: Vec<_> =
                handed_in.map(|command| self.change(permit, command)).collect::<Result<_, _>>()?;
            for change in pending {
                change.committed().await?;
            }
        }
        Ok(())
    }

    /// Notes a group's or a level's progress, which nobody waits for. Readers of this broker see it at once; it is
    /// committed together with later progress a moment later, and what was not yet committed is forgotten when this
    /// broker stops leading.
    pub fn note(&self, permit: LeaderPermit, command: MetadataCommand) -> Result<(), Error> {
        self.check(permit)?;
        match &self.mode {
            Mode::None(mode) => mode.change(permit, (command, None)).map(|_| ()),
            Mode::Slave(_) => Err(Error::NotLeader),
            Mode::Group(group) => group.proposer.note(permit, command),
        }
    }

    /// Changes the tables of a slave, which follow its master's; they are saved with the next offsets.
    pub fn follow(&self, command: &MetadataCommand) -> Result<(), Error> {
        let Mode::Slave(slave) = &self.mode else {
            return Err(Error::Refused("only a slave can copy metadata from another broker".into()));
        };
        slave.metadata().apply(command, slave.store().clock().now_ms());
        Ok(())
    }

    /// Sets how far messages are consumed, and delayed ones delivered, on a slave, which goes back with its master.
    pub fn follow_progress(&self, offsets: OffsetTable, delay: BTreeMap<u32, QueueOffset>) {
        if let Mode::Slave(slave) = &self.mode {
            slave.metadata().set_progress(offsets, delay);
        }
    }

    /// Returns the state of the group, or `None` for a broker without replicas.
    pub fn status(&self) -> Option<GroupStatus> {
        self.group().ok().map(|group| group.status())
    }

    /// Returns why this replica is unfit to lead its group, if it is.
    pub fn unfit(&self) -> Option<Unfit> {
        self.group().ok()?.fitness.unfit()
    }

    /// Returns the voters, including this replica, that are known to be unfit.
    pub fn unfit_members(&self) -> BTreeMap<u64, Unfit> {
        self.group().map(|group| group.fitness.unfit_members()).unwrap_or_default()
    }

    /// Records the result of a probe, for the verdict on which replicas are fit to lead.
    pub fn probed(&self, target: Probed, is_reachable: bool) {
        if let Ok(group) = self.group() {
            group.fitness.probed(target, is_reachable);
        }
    }

    /// Records that the client port has accepted a connection, for the same verdict.
    pub fn accepted_connection(&self) {
        if let Ok(group) = self.group() {
            group.fitness.accepted_connection();
        }
    }

    /// Returns the round trip in which this voter reaches a majority, once it is measured.
    pub fn round_trip_ms(&self) -> Option<u64> {
        u64::try_from(self.group().ok()?.context.majority_round_trip()?.as_millis()).ok()
    }

    /// Records how many records of pending messages this replica has to read before it could serve them, or 0 if they are few.
    pub fn set_loading(&self, records: u64) {
        if let Ok(group) = self.group() {
            group.fitness.set_loading(records);
        }
    }

    /// Returns the value of [`Self::set_loading`], unless it is 0.
    pub fn loading(&self) -> Option<u64> {
        Some(self.group().ok()?.fitness.loading()).filter(|records| *records > 0)
    }

    /// Records that clients send more than this replica can process. Its delays then are no reason for another leader.
    pub fn overloaded(&self) {
        if let Ok(group) = self.group() {
            group.fitness.overloaded();
        }
    }

    /// Returns why this replica votes only for some candidates after damage to its log, with the remedy.
    pub fn voting_restriction(&self) -> Option<String> {
        let group = self.group().ok()?;
        group.restrictions.describe(&group.context)
    }

    /// Returns why this replica has stopped serving, if it has committed entries that a leader lacks.
    pub fn divergence(&self) -> Option<String> {
        let Mode::Group(group) = &self.mode else { return None };
        group.context.divergence()
    }

    /// Stops waiting for a member that has lost its store to confirm this replica's truncated log.
    pub async fn accept_loss(&self, id: u64) -> Result<(), Error> {
        let group = self.group()?;
        group.restrictions.accept_loss(&group.context, id).await
    }

    /// Returns for how long this replica has been in touch with its group, or `None` for a broker without replicas.
    pub fn in_touch_for(&self) -> Option<Duration> {
        self.group().ok().map(|group| group.contact.in_touch_for())
    }

    /// Returns whether this replica hears no leader, or has not applied what was committed a moment ago.
    pub fn may_be_behind(&self) -> bool {
        matches!(&self.mode, Mode::Group(group) if group.contact.may_be_behind())
    }

    /// Returns the old and the new voters of a joint membership, and otherwise nothing.
    pub fn joint_voters(&self) -> Vec<Vec<u64>> {
        let Mode::Group(group) = &self.mode else { return Vec::new() };
        match group.context.newest_membership().get_joint_config().as_slice() {
            [_] => Vec::new(),
            sets => sets.iter().map(|voters| voters.iter().copied().collect()).collect(),
        }
    }

    /// Returns whether clients may be missing here that other replicas know: this one was started, cut off or paused more
    /// recently than every client sends a heartbeat.
    pub fn may_lack_clients(&self) -> bool {
        self.group().is_ok_and(|group| group.contact.may_lack_clients())
    }

    /// Tells the group where clients reach this replica, if not at its `client_address`, and its zone. Either can be empty.
    pub fn advertise(&self, address: &str, zone: &str) {
        if let Ok(group) = self.group() {
            group.addresses.advertise(address, zone);
        }
    }

    /// Sets whether the leader ignores this replica's place among the preferred leaders.
    pub fn defer_preference(&self, defers: bool) {
        if let Ok(group) = self.group() {
            group.transfer.defer_preference(defers);
        }
    }

    /// Limits by how many bytes per second the lag of a follower decreases, unless the quorum needs it. A rate of 0 is unlimited.
    pub fn limit_catch_up(&self, rate: Box<dyn Fn() -> u64 + Send + Sync>) {
        if let Ok(group) = self.group() {
            group.limit_catch_up(rate);
        }
    }

    /// Tells a follower whether consumers wait for its messages. Without any, it may apply them some milliseconds later.
    pub fn watch_readers(&self, are_waiting: Box<dyn Fn() -> bool + Send + Sync>) {
        if let Ok(group) = self.group() {
            group.context.readers.watch(are_waiting);
        }
    }

    /// Lets a replica that lacks old segments fail with [`quorate_store::FailureKind::Rebuild`]. The caller must then restart it.
    pub fn replace_log_if_incomplete(&self) {
        if let Ok(group) = self.group() {
            group.replaces_incomplete_log.store(true, std::sync::atomic::Ordering::Relaxed);
        }
    }

    /// Sets the text that the other members get from [`Self::report_of`].
    pub fn publish_report(&self, text: String) {
        if let Ok(group) = self.group() {
            group.addresses.reports.publish(text);
        }
    }

    pub fn report_of(&self, id: u64) -> Option<crate::status::BrokerReport> {
        self.group().ok()?.addresses.reports.of(id)
    }

    /// Requests the reports of the other members now. It waits up to a second for one that does not respond.
    pub async fn refresh_reports(&self) {
        if let Ok(group) = self.group() {
            group.addresses.reports.refresh().await;
        }
    }

    /// Returns the zone that a replica has reported.
    pub fn zone_of(&self, id: u64) -> Option<String> {
        self.group().ok()?.addresses.zone(id)
    }

    /// Returns the replicas that have reported a zone.
    pub fn replicas_in(&self, zone: &str) -> Vec<u64> {
        self.group().map(|group| group.addresses.in_zone(zone)).unwrap_or_default()
    }

    pub fn is_in_maintenance(&self, id: u64) -> bool {
        self.group().is_ok_and(|group| group.context.is_in_maintenance(id))
    }

    /// Starts or ends the maintenance of members. They step down after this returns.
    pub async fn set_maintenance(&self, ids: &[u64], enabled: bool) -> Result<(), Error> {
        let placer = &self.group()?.placer;
        if enabled { placer.start_maintenance(ids).await } else { placer.end_maintenance(ids).await }
    }

    /// Replaces the group's preferred leaders.
    pub async fn set_preference(&self, preference: Preference) -> Result<(), Error> {
        self.group()?.placer.set_preference(preference).await
    }

    /// Returns whether an append is proposed at once. This outlasts the lease, which appends do not need.
    pub fn accepts_appends(&self) -> bool {
        self.group().is_ok_and(|group| group.lease.accepts_appends())
    }

    /// Returns how long entries take from their proposal by this replica until they are visible, in a group.
    pub fn commit_latency(&self) -> Option<&Histogram> {
        self.group().ok().map(|group| &group.context.shared.commit_latency)
    }

    /// Makes another replica a member: a learner first, then a voter. `address` is its Raft port.
    pub async fn add_peer(&self, id: u64, address: &str) -> Result<(), Error> {
        self.group()?.members.add_peer(id, address, false).await
    }

    /// Adds a replica that copies the log, but never votes or serves a route.
    pub async fn add_standby(&self, id: u64, address: &str) -> Result<(), Error> {
        self.group()?.members.add_peer(id, address, true).await
    }

    /// Makes members standbys, or voters.
    pub async fn set_standbys(&self, ids: &[u64], enabled: bool) -> Result<(), Error> {
        let members = &self.group()?.members;
        if enabled { members.make_standbys(ids).await } else { members.make_voters(ids).await }
    }

    pub fn is_standby(&self, id: u64) -> bool {
        self.group().is_ok_and(|group| group.context.is_standby(id))
    }

    /// Makes this replica a new group of one, and fences the other members.
    pub async fn promote_by_force(&self, plan: TakeoverPlan<'_>) -> Result<Takeover, Error> {
        self.group()?.forced_promotion.run(plan).await
    }

    /// Returns the committed part of a Raft log.
    pub fn log_extent(&self) -> Result<LogExtent, Error> {
        let group = self.group()?;
        let site = lock(&group.addresses.site).clone();
        raft::export::extent(&group.context, site)
    }

    /// Sets where this replica registers, for the label of its backups.
    pub fn set_site(&self, site: Site) {
        if let Ok(group) = self.group() {
            *lock(&group.addresses.site) = site;
        }
    }

    /// Returns committed entries from `first` on: at least one, at most up to `last`, and all of one segment.
    pub async fn read_entries(&self, first: u64, last: u64) -> Result<Bytes, Error> {
        raft::export::entries(&self.group()?.context, first, last).await
    }

    /// Returns the snapshot at the start of a segment, or nothing if there is none.
    pub async fn read_snapshot(&self, position: u64) -> Result<Bytes, Error> {
        raft::export::snapshot(&self.group()?.context, position).await
    }

    /// Takes a replica out of the group.
    pub async fn remove_peer(&self, id: u64) -> Result<(), Error> {
        self.group()?.members.remove_peer(id).await
    }

    /// Returns whether the group is known to run without this replica, because it has removed it or has never added it.
    pub fn is_unassigned(&self) -> bool {
        self.group().is_ok_and(|group| group.join.is_unassigned() || group.removal.is_removed())
    }

    /// Returns when the group has committed the removal of this replica.
    pub async fn removed(&self) {
        match self.group() {
            Ok(group) => group.removal.removed().await,
            Err(_) => std::future::pending().await,
        }
    }

    /// Returns when a replica that was removed before its start is a member again.
    pub async fn readmitted(&self) -> Result<(), Error> {
        self.group()?.removal.readmitted().await
    }

    /// Hands leadership to a replica, or to the one that is best suited, and waits until it leads.
    pub async fn transfer_leader(&self, to: Option<u64>) -> Result<(), Error> {
        self.group()?.transfer.on_request(to).await
    }

    /// Takes a replica that lost its disk back into the group, as a learner first.
    pub async fn rejoin(&self, id: u64) -> Result<(), Error> {
        self.group()?.members.rejoin(id).await
    }

    /// Raises the group's feature level to the highest one of this release; with `dry_run`, only checks that it could.
    pub async fn finalize_upgrade(&self, dry_run: bool) -> Result<(), Error> {
        self.group()?.features.finalize_upgrade(dry_run).await
    }

    /// Waits until this replica has applied everything that was committed when this was called.
    pub async fn read_barrier(&self) -> Result<(), Error> {
        match &self.mode {
            Mode::None(_) | Mode::Slave(_) => Ok(()),
            Mode::Group(group) => group.lease.read_barrier().await,
        }
    }

    /// Returns whether this replica leads and no other one can: a majority heard from it so recently that it follows
    /// nobody else yet. A leader that was paused or cut off may still believe that it leads; what only the leader knows
    /// must not be read from it.
    pub fn holds_lease(&self) -> bool {
        match &self.mode {
            Mode::None(_) | Mode::Slave(_) => true,
            Mode::Group(group) => group.lease.is_held(),
        }
    }

    /// Waits until it is sure that no other replica leads now: slower than [`Replication::holds_lease`], and possible when
    /// this replica has not heard from a majority for a moment.
    pub async fn confirm_leader(&self) -> Result<(), Error> {
        match &self.mode {
            Mode::None(_) | Mode::Slave(_) => Ok(()),
            Mode::Group(group) => group.lease.confirm_leader().await,
        }
    }

    /// Returns how many bytes wait to be written.
    pub fn queued_bytes(&self) -> usize {
        match &self.mode {
            Mode::None(mode) => mode.queued_bytes(),
            Mode::Slave(_) => 0,
            Mode::Group(group) => group.proposer.queued_bytes(),
        }
    }

    /// Says that this replica is about to stop, so that no other one hands over to it.
    pub fn leave(&self) {
        if let Mode::Group(group) = &self.mode {
            group.transfer.leave();
        }
    }

    /// Hands over, refuses what comes from now on, writes what is queued, and closes the store.
    pub async fn stop(&self) -> Result<(), Error> {
        match &self.mode {
            Mode::None(mode) => {
                let mode = Arc::clone(mode);
                let stopped = spawn_blocking(move || mode.stop()).await;
                stopped.unwrap_or_else(|error| Err(Error::Failed(error.to_string())))
            }
            Mode::Slave(slave) => {
                let slave = Arc::clone(slave);
                let stopped = spawn_blocking(move || slave.stop()).await;
                stopped.unwrap_or_else(|error| Err(Error::Failed(error.to_string())))
            }
            Mode::Group(group) => group.stop().await,
        }
    }

    fn group(&self) -> Result<&raft::Group, Error> {
        match &self.mode {
            Mode::None(_) | Mode::Slave(_) => Err(Error::NoGroup),
            Mode::Group(group) => Ok(group),
        }
    }

    fn check(&self, permit: LeaderPermit) -> Result<(), Error> {
        if self.permit()?.term == permit.term { Ok(()) } else { Err(Error::NotLeader) }
    }
}
