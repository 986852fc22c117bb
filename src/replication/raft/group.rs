//! One replica of a group: creates and connects its parts, starts their tasks, and stops them.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;
use std::{fmt, io};

use futures_util::future::BoxFuture;
use openraft::{Config, SnapshotPolicy, StepDownPolicy};
use quorate_base::env::{Clock, Disk, LogOnce, lock};
use quorate_base::model::Term;
use quorate_metadata::Metadata;
use quorate_safety::Act;
use quorate_store::{Listener, OpenedEntries, Store, StoreConfig, Threads};
use tokio::sync::watch;
use tokio::task::JoinHandle;
use tokio::time::Instant;
use tracing::error;

use super::context::Context;
use super::election::{EarlyElection, ElectionTimer};
use super::fitness::Fitness;
use super::leadership::{Followers, Lease, Placer, RolePublisher, Transfer, send_heartbeats};
use super::membership::{Features, ForcedPromotion, Join, Members, Removal, check_before_open};
use super::peers::{Addresses, Contact, Fence, LogStart};
use super::proposer::Proposer;
use super::recovery::{CatchUp, Restrictions, divergence, rebuild, scrub_and_repair};
use super::retention::{Purger, Surveyor};
use super::service::Service;
use super::status::status_of;
use super::storage::{Log, Machine, Opened, Raft, Shared, StateImage, blocking, open};
use super::threads::Runtimes;
use super::transport::{Connections, Links, Replica, Sockets, Timing, serve};
use crate::tables::save;
use crate::{Error, FlushMode, GroupSettings, GroupStatus, QueueLimits, Role};

/// Time between two checks of the vote barrier, membership changes and preferred leaders.
const HOUSEKEEPING_INTERVAL: Duration = Duration::from_secs(1);
/// The shortest time between two transfers to a preferred leader.
const PREFER_INTERVAL: Duration = Duration::from_secs(10);

/// What a replica is started with.
pub(crate) struct Start {
    pub(crate) store: StoreConfig,
    pub(crate) listener: Listener,
    pub(crate) metadata: Arc<Metadata>,
    pub(crate) settings: GroupSettings,
    pub(crate) limits: QueueLimits,
    pub(crate) disk: Disk,
    pub(crate) clock: Clock,
    pub(crate) sockets: Sockets,
    pub(crate) links: Links,
}

/// The parts, lowest first. `Replication` calls them directly.
pub(crate) struct Group {
    pub(crate) context: Arc<Context>,
    pub(crate) fitness: Arc<Fitness>,
    pub(crate) contact: Arc<Contact>,
    fence: Arc<Fence>,
    pub(crate) addresses: Arc<Addresses>,
    pub(super) log_start: Arc<LogStart>,
    pub(crate) restrictions: Arc<Restrictions>,
    pub(crate) proposer: Arc<Proposer>,
    early_election: Arc<EarlyElection>,
    election_timer: ElectionTimer,
    pub(crate) role: RolePublisher,
    pub(crate) lease: Arc<Lease>,
    pub(crate) transfer: Arc<Transfer>,
    pub(crate) placer: Arc<Placer>,
    purger: Purger,
    pub(crate) features: Arc<Features>,
    pub(crate) members: Members,
    pub(crate) forced_promotion: ForcedPromotion,
    pub(crate) join: Arc<Join>,
    pub(crate) removal: Removal,
    pub(super) runtimes: Runtimes,
    tasks: Mutex<Vec<JoinHandle<()>>>,
    maintenance: Mutex<Option<Threads>>,
    is_stopped: AtomicBool,
    /// Set if the replica is restarted after it has stopped to replace an incomplete log.
    pub(crate) replaces_incomplete_log: AtomicBool,
}

type Task = for<'a> fn(&'a Group) -> BoxFuture<'a, ()>;

impl Group {
    /// Opens the store, listens on the Raft port, and joins the group as soon as that is safe. Runs on the event loop.
    pub(crate) async fn start(start: Start, runtimes: Runtimes) -> Result<Arc<Self>, Error> {
        let Start { store, listener, metadata, settings, limits, disk, clock, sockets, links } = start;
        let own = settings
            .address_of(settings.id)
            .ok_or_else(|| Error::Group(format!("dLegerPeers does not list n{}", settings.id)))?;
        // Before the port is open, where the Hello of another replica that starts would wait for its timeout.
        Box::pin(check_before_open(&store, &disk, &settings, &sockets)).await?;
        let port = own.rsplit(':').next().unwrap_or_default();
        let address = format!("{}:{port}", settings.bind_address);
        let raft_listener = sockets.listen(&address).await.map_err(|error| {
            Error::Failed(format!("cannot listen on the Raft address {address}: {error}"))
        })?;

        let (name, id, sync) = (settings.group.clone(), settings.id, settings.flush == FlushMode::Sync);
        let (meta, clk, threads) = (metadata.clone(), clock.clone(), disk.threads().clone());
        let closed = (store.clone(), disk.clone());
        let is_alone = settings.peers.len() == 1;
        let opened = blocking(&threads, move || {
            let opened = open(store, listener, &meta, &name, id, sync, disk, clk)?;
            if is_alone { opened.with_identity_of_log() } else { Ok(opened) }
        });
        let opened = opened.await;
        let Opened { opened, files, replica, image, floor, lost } = match opened {
            Ok(opened) => opened,
            Err(error) => {
                drop(raft_listener);
                return Err(Box::pin(rebuild::after_failed_open(error, closed, &settings, sockets)).await);
            }
        };
        let OpenedEntries { store, log: entries, committer, .. } = opened;
        let restrictions = Arc::new(
            Restrictions::open(&settings, &files, (&store, replica.identity), lost).map_err(failed)?,
        );
        let required_start = files.required_start();
        let maintenance = Threads::start(&store)?;
        let (files, entries) = (Arc::new(files), Arc::new(entries));
        let shared =
            Shared::new(store.clone(), entries.clone(), metadata, files.clone(), clock, image.as_ref());
        let shared = Arc::new(shared.map_err(failed)?);
        let purged = floor.as_ref().and_then(StateImage::last_log_id);
        let log = Log::new(entries, store, files, shared.waiting.clone(), purged).map_err(failed)?;
        if !sync {
            log.sync_memberships();
        }
        let machine = Machine::new(shared.clone(), committer, log.clone());

        let who = Replica { group: settings.group.clone(), id, identity: replica.identity };
        let timing = Timing::new(settings.heartbeat(), settings.lease());
        let connections = Connections::new(who.clone(), timing, sockets, runtimes.event_loop.clone())
            .with_store(&shared.store)
            .with_witness(restrictions.reversion.witness.clone())
            .with_clock(shared.clock.clone())
            .with_links(links);
        let (role, published) = watch::channel(Role::Follower { term: Term(0), leader: None });
        let context = Arc::new(Context::new(settings, shared, log, connections, published));
        if let Some(reason) = context.shared.files.divergence().map_err(failed)? {
            context.diverge(reason);
        }
        let ctx = || context.clone();
        let fitness = Arc::new(Fitness::new(ctx(), runtimes.requests.clone()));
        let contact = Arc::new(Contact::new(ctx()));
        let fence = Arc::new(Fence::open(ctx(), replica.identity).map_err(failed)?);
        let addresses = Arc::new(Addresses::new(ctx(), fence.clone()));
        let log_start = Arc::new(LogStart::new(ctx(), required_start));
        let proposer = Arc::new(Proposer::new(ctx(), limits));
        let early_election = Arc::new(EarlyElection::new(
            ctx(),
            fitness.clone(),
            addresses.clone(),
            log_start.clone(),
            restrictions.clone(),
        ));
        let election_timer = ElectionTimer::new(
            ctx(),
            fitness.clone(),
            contact.clone(),
            log_start.clone(),
            restrictions.clone(),
        );
        let role = RolePublisher::new(
            ctx(),
            contact.clone(),
            addresses.clone(),
            log_start.clone(),
            restrictions.clone(),
            role,
        );
        let lease = Arc::new(Lease::new(ctx()));
        let followers = Arc::new(Followers::new(
            ctx(),
            fitness.clone(),
            contact.clone(),
            addresses.clone(),
            log_start.clone(),
        ));
        let transfer = Arc::new(Transfer::new(
            ctx(),
            fitness.clone(),
            contact.clone(),
            proposer.clone(),
            lease.clone(),
            followers.clone(),
        ));
        let placer = Arc::new(Placer::new(
            ctx(),
            fitness.clone(),
            addresses.clone(),
            proposer.clone(),
            followers.clone(),
        ));
        let purger = Purger::new(ctx(), log_start.clone());
        let features = Arc::new(Features::new(ctx(), proposer.clone(), replica.identity));
        let members = Members::new(ctx(), followers, placer.clone(), features.clone());
        let forced_promotion = ForcedPromotion::new(
            ctx(),
            contact.clone(),
            fence.clone(),
            restrictions.clone(),
            replica.identity,
        );
        let join = Arc::new(Join::new(ctx(), restrictions.clone(), features.clone(), replica));
        let removal = Removal::new(ctx(), contact.clone());
        let group = Arc::new(Self {
            context,
            fitness,
            contact,
            fence,
            addresses,
            log_start,
            restrictions,
            proposer,
            early_election,
            election_timer,
            role,
            lease,
            transfer,
            placer,
            purger,
            features,
            members,
            forced_promotion,
            join,
            removal,
            runtimes,
            tasks: Mutex::default(),
            maintenance: Mutex::new(Some(maintenance)),
            is_stopped: AtomicBool::new(false),
            replaces_incomplete_log: AtomicBool::new(false),
        });

        group.context.connections.allow_snapshots(group.log_start.is_complete());
        let server = serve(
            raft_listener,
            who,
            Arc::new(group.service()),
            &group.runtimes.event_loop,
            group.context.stopping(),
        );
        let joiner = group.clone();
        let joining =
            group.runtimes.upkeep.spawn(async move { joiner.join.run(joiner.start_raft(machine)).await });
        lock(&group.tasks).extend([server, joining]);
        group.spawn_apart(&[
            |group| {
                Box::pin(
                    Surveyor::new(
                        &group.context,
                        &group.fitness,
                        &group.contact,
                        &group.log_start,
                        &group.transfer,
                    )
                    .run(),
                )
            },
            |group| Box::pin(group.purger.run()),
        ]);
        if group.context.settings.locator.is_some() {
            group.spawn_apart(&[|group| Box::pin(group.removal.run())]);
        }
        Ok(group)
    }

    fn service(&self) -> Service {
        Service {
            context: self.context.clone(),
            fitness: self.fitness.clone(),
            contact: self.contact.clone(),
            fence: self.fence.clone(),
            addresses: self.addresses.clone(),
            log_start: self.log_start.clone(),
            restrictions: self.restrictions.clone(),
            early_election: self.early_election.clone(),
            lease: self.lease.clone(),
            transfer: self.transfer.clone(),
            features: self.features.clone(),
            join: self.join.clone(),
        }
    }

    /// Starts openraft and the tasks that need it.
    async fn start_raft(self: &Arc<Self>, mut machine: Machine) -> Result<Raft, Error> {
        let context = &self.context;
        let config = Arc::new(config(&context.settings)?);
        // First, because openraft reads entries anywhere in the log, and waits for the repair of corrupt ones.
        self.spawn_apart(&[|group| Box::pin(scrub_and_repair(&group.context))]);
        let replayed = machine.replay().await;
        replayed.map_err(|error| Error::Failed(format!("cannot apply the committed log: {error}")))?;
        // Before the first lease is granted. The housekeeping repeats it, and logs an error.
        let _ = self.restrictions.save(context).await;
        // The log must not shrink while openraft starts.
        let _paused = self.purger.pause().await;
        let group = Arc::downgrade(self);
        let network = context.connections.clone().with_vote_gate(move || {
            group.upgrade().is_some_and(|it| it.restrictions.decide(&it.context, Act::CountVote).is_ok())
        });
        let fence = Arc::downgrade(&self.fence);
        let network = network.with_incarnation(move || fence.upgrade()?.own_incarnation());
        let raft = Raft::build(context.id(), config, network, context.log.clone(), machine).await;
        let raft = raft.map_err(|error| Error::Failed(format!("cannot start Raft: {error}")))?;
        let starting = raft.clone();
        let started = self.runtimes.event_loop.spawn(async move { starting.run() }).await;
        started.map_err(|error| Error::Failed(format!("cannot start Raft: {error}")))?;
        self.addresses.relocate_self();
        context.set_raft(raft.clone());
        self.spawn_apart(&[
            |group| Box::pin(group.addresses.poll_all(&group.contact)),
            |group| Box::pin(group.housekeeping()),
            |group| Box::pin(group.features.reach_oldest(group.started(), &group.contact)),
            |group| Box::pin(divergence::search(&group.context, &group.contact, &group.restrictions)),
            |group| Box::pin(group.restrictions.resolve_tail_cut(&group.context, group.started())),
            |group| Box::pin(group.restrictions.resolve_reversions(&group.context, group.started())),
        ]);
        self.spawn(&[
            |group| Box::pin(group.context.publish_state_changes(group.started())),
            |group| Box::pin(group.role.run(group.started())),
            |group| Box::pin(group.addresses.poll_leader(group.started())),
            |group| Box::pin(send_heartbeats(&group.context, group.started())),
            |group| Box::pin(group.proposer.expire_uncommitted()),
            |group| Box::pin(group.fitness.run(group.started())),
            |group| Box::pin(group.transfer.watch(group.started())),
            |group| Box::pin(group.election_timer.run(group.started(), &group.early_election)),
            |group| Box::pin(group.early_election.run(group.started())),
            |group| Box::pin(group.proposer.run(group.started())),
            |group| Box::pin(group.proposer.commit_offsets_periodically()),
        ]);
        Ok(raft)
    }

    /// Spawns tasks on the event loop, in order. They keep the group alive until it is stopped.
    fn spawn(self: &Arc<Self>, tasks: &[Task]) {
        lock(&self.tasks)
            .extend(tasks.iter().map(|&task| self.runtimes.event_loop.spawn(self.clone().run(task))));
    }

    /// Likewise, for tasks that can block on the disk.
    fn spawn_apart(self: &Arc<Self>, tasks: &[Task]) {
        lock(&self.tasks)
            .extend(tasks.iter().map(|&task| self.runtimes.upkeep.spawn(self.clone().run(task))));
    }

    async fn run(self: Arc<Self>, task: Task) {
        task(&self).await;
    }

    fn started(&self) -> &Raft {
        self.context.raft().expect("the task is spawned after openraft has started")
    }

    async fn housekeeping(&self) {
        let (mut preferred_at, mut last_index) = (Instant::now(), u64::MAX);
        let mut failures = LogOnce::default();
        while self.context.tick(HOUSEKEEPING_INTERVAL).await {
            failures.ok_or_log(self.restrictions.save(&self.context).await, |error| {
                error!(%error, "cannot save this replica's voting restrictions; will retry");
            });
            self.restrictions.lift_barrier(&self.context).await;
            if !self.log_start.is_complete()
                && self.restrictions.is_empty()
                && self.replaces_incomplete_log.load(Ordering::Relaxed)
            {
                rebuild::replace_incomplete_log(&self.context, &self.restrictions).await;
            }
            self.members.complete_change(self.started(), &mut last_index).await;
            if preferred_at.elapsed() >= PREFER_INTERVAL && self.transfer.to_preferred(self.started()).await {
                preferred_at = Instant::now();
            }
        }
    }

    pub(crate) fn limit_catch_up(&self, rate: Box<dyn Fn() -> u64 + Send + Sync>) {
        CatchUp::limit(&self.context, rate);
    }

    pub(crate) fn store(&self) -> &Arc<Store> {
        &self.context.shared.store
    }

    pub(crate) fn save_tables(&self) -> Result<(), Error> {
        save(&self.context.shared.metadata, self.store())
    }

    pub(crate) fn status(&self) -> GroupStatus {
        status_of(&self.context, &self.contact, &self.addresses, self.role.leader_changes())
    }

    /// Transfers leadership, stops openraft and the tasks, and closes the store. Later calls do nothing.
    pub(crate) async fn stop(&self) -> Result<(), Error> {
        self.transfer.leave();
        if self.is_stopped.swap(true, Ordering::SeqCst) {
            return Ok(());
        }
        if let Some(raft) = self.context.raft() {
            self.transfer.on_shutdown(raft).await;
            self.proposer.close();
            self.context.shared.entries.hurry();
            if let Err(error) = raft.shutdown().await {
                error!(%error, "Raft did not shut down cleanly");
            }
        }
        if self.context.raft().is_some() {
            // The housekeeping has logged an error.
            let _ = self.restrictions.save(&self.context).await;
        }
        let closed = self.stop_tasks(|shared| {
            if rebuild::schedule_if_due(shared)? {
                return Ok(());
            }
            shared.save_image()?;
            save(&shared.metadata, &shared.store).map_err(io::Error::other)?;
            shared.store.close().map_err(io::Error::other)
        });
        closed.await.map_err(failed)
    }

    /// Stops as if the process had been killed. The test has already failed its disk and its connections.
    #[cfg(test)]
    pub(super) async fn crash(&self) {
        self.is_stopped.store(true, Ordering::SeqCst);
        if let Some(raft) = self.context.raft() {
            let _ = raft.shutdown().await;
        }
        let _ = self.stop_tasks(|_| Ok(())).await;
    }

    /// Stops all tasks and threads, and then runs `close`. openraft must have stopped.
    async fn stop_tasks(&self, close: fn(&Shared) -> io::Result<()>) -> io::Result<()> {
        let context = &self.context;
        self.proposer.close();
        context.stop();
        // A replica that is still joining may be waiting for disk space.
        context.shared.entries.hurry();
        context.log.stop();
        // The entries in flight can no longer be committed here.
        context.shared.waiting.unconfirmed();
        let tasks = std::mem::take(&mut *lock(&self.tasks));
        for task in tasks {
            let _ = task.await;
        }
        let maintenance = lock(&self.maintenance).take();
        let stopped = context.blocking(move |shared| {
            shared.images.stop();
            shared.entries.stop();
            drop(maintenance);
            close(shared)
        });
        stopped.await
    }
}

impl fmt::Debug for Group {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Group").field("settings", &self.context.settings).finish_non_exhaustive()
    }
}

fn config(settings: &GroupSettings) -> Result<Config, Error> {
    let config = Config {
        cluster_name: settings.group.clone(),
        heartbeat_interval: settings.heartbeat_ms,
        heartbeat_min_interval: Some(heartbeat_suppression_ms(settings)),
        election_timeout_min: settings.election_min_ms,
        election_timeout_max: settings.election_max_ms,
        enable_pre_vote: Some(true),
        enable_leader_restore: Some(false),
        // `election/timer.rs` and `leadership/heartbeats.rs` decide these.
        enable_tick: false,
        enable_elect: false,
        enable_heartbeat: false,
        quorum_loss_probe_interval: None,
        removed_leader_step_down: StepDownPolicy::After(settings.election_max_ms),
        snapshot_policy: SnapshotPolicy::Never,
        max_in_snapshot_log_to_keep: 0,
        purge_batch_size: 1,
        max_payload_entries: 1024,
        install_snapshot_timeout: 10_000,
        // A corrupt replica may restart with a shorter log, behind its vote barrier.
        allow_log_reversion: Some(true),
        ..Config::default()
    };
    config.validate().map_err(|error| Error::Group(format!("invalid Raft settings: {error}")))
}

/// Returns for how long an acknowledged request replaces a heartbeat. It is shorter than the interval, so an idle follower misses
/// none, and leaves openraft's required margin of an interval before the election timeout.
fn heartbeat_suppression_ms(settings: &GroupSettings) -> u64 {
    let heartbeat = settings.heartbeat_ms;
    (heartbeat * 3 / 4).min(settings.election_min_ms.saturating_sub(heartbeat + heartbeat / 4 + 2))
}

fn failed(error: io::Error) -> Error {
    Error::Failed(error.to_string())
}
