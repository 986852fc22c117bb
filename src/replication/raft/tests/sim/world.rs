//! A group in a simulation: its replicas, their disks and clocks, the network between them.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex, MutexGuard, OnceLock};
use std::time::Duration;

use quorate_base::env::{Clock, Disk, Faults, Threads, lock};
use quorate_base::model::Term;
use quorate_metadata::Metadata;
use quorate_store::{Event, Listener, Retention, StoreConfig};

use super::super::cluster::{Node, Shape, within};
use super::disk::{DiskThreads, QUICK, Speed};
use super::net::{End, Net};
use super::observer::Observer;
use super::trace::Trace;
use crate::raft::{Sockets, Start};
use crate::{Error, GroupSettings, Peer, QueueLimits, Replication, Role};

pub(super) const GROUP: &str = "sim";
/// How long a replica may take to start: it may be waiting until the one before has let go of its store.
const START_LIMIT: Duration = Duration::from_secs(20);

pub(super) struct World {
    pub(super) shape: Shape,
    /// The disk fills: segments go as soon as they may.
    pub(super) retains_little: bool,
    pub(super) net: Arc<Net>,
    pub(super) trace: Trace,
    /// Replicas whose setting differs from the shape's at their next start.
    pub(super) election_max_ms: Mutex<BTreeMap<usize, u64>>,
    random: Mutex<fastrand::Rng>,
    clocks: Vec<Clock>,
    replicas: Mutex<Vec<Replica>>,
    pub(super) observer: Mutex<Observer>,
}

/// The place of one replica, over its restarts.
#[derive(Default)]
struct Replica {
    process: Option<Process>,
    /// Counts the starts.
    incarnation: u64,
    /// Its `dLegerPeers` lists no other replica.
    is_alone: bool,
    /// Its store belongs to a group that was replaced. It may run, but neither the clients nor the invariants see it.
    is_former: bool,
    /// The store that the host had before belongs to a replaced group.
    had_former: bool,
}

impl Replica {
    fn node(&self) -> Option<Arc<Node>> {
        self.process.as_ref().filter(|_| !self.is_former).map(|process| Arc::clone(&process.node))
    }
}

#[derive(Clone)]
struct Process {
    node: Arc<Node>,
    threads: DiskThreads,
}

impl World {
    pub(super) fn new(shape: Shape, retains_little: bool, trace: Trace, mut random: fastrand::Rng) -> Self {
        let nodes = shape.nodes;
        Self {
            shape,
            retains_little,
            net: Net::new(nodes, random.fork(), trace.clone()),
            trace,
            election_max_ms: Mutex::default(),
            random: Mutex::new(random),
            clocks: (0..nodes).map(|_| Clock::wrong()).collect(),
            replicas: Mutex::new((0..nodes).map(|_| Replica::default()).collect()),
            observer: Mutex::new(Observer::new(nodes)),
        }
    }

    pub(super) fn ids(&self) -> std::ops::Range<usize> {
        0..self.shape.nodes
    }

    /// Relative, so that no path differs from one run to the next.
    pub(super) fn root(&self, id: usize) -> PathBuf {
        Path::new(&format!("n{id}")).join("store")
    }

    pub(super) fn store_config(&self, id: usize) -> StoreConfig {
        let config = self.shape.store_config(self.root(id));
        // Whatever the hour is.
        let retention = Retention { delete_hours: Vec::new(), ..config.retention };
        StoreConfig { retention, ..config }
    }

    pub(super) fn address(&self, id: usize) -> String {
        format!("{}:7000", self.net.name(id))
    }

    fn settings(&self, id: usize) -> GroupSettings {
        let listed = if self.lock()[id].is_alone { id..id + 1 } else { self.ids() };
        let peers = listed.map(|id| Peer { id: id as u64, address: self.address(id) });
        GroupSettings {
            group: GROUP.into(),
            id: id as u64,
            peers: peers.collect(),
            locator: None,
            preferred_leaders: Vec::new(),
            client_address: format!("c{id}:1000"),
            bind_address: self.net.name(id),
            trust: None,
            flush: self.shape.flush,
            heartbeat_ms: self.shape.heartbeat_ms,
            election_min_ms: self.shape.election_ms.0,
            election_max_ms: *self
                .election_max_ms
                .lock()
                .unwrap()
                .get(&id)
                .unwrap_or(&self.shape.election_ms.1),
            entry_bytes_max: 8 << 10,
            in_flight_max: 8,
            offset_commit_interval_ms: 20,
        }
    }

    /// Starts a replica that founds a group of one. Its later starts know the other hosts.
    pub(super) async fn start_alone(&self, id: usize) {
        self.lock()[id].is_alone = true;
        self.start(id, None).await;
        self.lock()[id].is_alone = false;
    }

    /// Gives a host an empty store, or the one that it had before, and leaves it stopped.
    pub(super) async fn replace_store(&self, id: usize, with_earlier: bool) {
        self.crash(id, End::Process).await;
        // Whoever still looks at the old process must not find the new store.
        tokio::time::sleep(Duration::from_millis(50)).await;
        let (root, disk) = (self.root(id), Disk::real());
        let (earlier, moved) = (root.with_extension("earlier"), root.with_extension("moved"));
        let with_earlier = {
            let replica = &mut self.lock()[id];
            let was_former = std::mem::take(&mut replica.is_former);
            !std::mem::replace(&mut replica.had_former, was_former) && with_earlier
        };
        let rename = |from: &Path, to: &Path| {
            if disk.exists(from).unwrap() {
                disk.rename(from, to).unwrap();
            }
        };
        rename(&root, &moved);
        if with_earlier {
            rename(&earlier, &root);
        }
        disk.remove_folder(&earlier).unwrap();
        rename(&moved, &earlier);
        lock(&self.observer).lose_store(id);
    }

    /// Copies the store of a host, and leaves the host stopped.
    pub(super) async fn take_image(&self, id: usize) {
        self.crash(id, End::Process).await;
        let root = self.root(id);
        let copied = std::process::Command::new("cp")
            .arg("-a")
            .args([&root, &root.with_extension("earlier")])
            .status();
        assert!(copied.unwrap().success());
    }

    /// Leaves both hosts stopped.
    pub(super) async fn swap_addresses(&self, one: usize, two: usize) {
        self.crash(one, End::Process).await;
        self.crash(two, End::Process).await;
        self.net.swap_names(one, two);
    }

    /// Marks the host's stores as those of a group that is being replaced.
    pub(super) fn make_former(&self, id: usize) {
        let replica = &mut self.lock()[id];
        (replica.is_former, replica.had_former) = (true, true);
    }

    pub(super) fn is_former(&self, id: usize) -> bool {
        self.lock()[id].is_former
    }

    /// Starts a replica. It does not run if its disk dies meanwhile, or if its store is fenced or awaits a rebuild.
    pub(super) async fn start(&self, id: usize, dies_after: Option<u64>) {
        let deadline = tokio::time::Instant::now() + START_LIMIT;
        loop {
            match self.try_start(id, dies_after).await {
                Ok(()) => return,
                // Somebody still looks at the store of the process before.
                Err((error, _)) if error.to_string().contains("in use by another broker") => {}
                Err((error, faults)) if faults.is_dead() => {
                    self.trace.line(&format!("n{id} died while it started: {error}"));
                    self.net.end(id, End::Process);
                    return;
                }
                Err((error, _))
                    if matches!(error, Error::Rebuilding(_))
                        || (self.is_former(id) && error.to_string().contains("is fenced")) =>
                {
                    self.trace.line(&format!("n{id} does not start: {error}"));
                    self.net.end(id, End::Process);
                    return;
                }
                Err((error, _)) => panic!("n{id} does not start: {error}"),
            }
            assert!(tokio::time::Instant::now() < deadline, "n{id}'s store stays in use");
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    }

    async fn try_start(&self, id: usize, dies_after: Option<u64>) -> Result<(), (Error, Arc<Faults>)> {
        let faults = Arc::new(Faults::with_power());
        let percent = if self.retains_little { 87 } else { 10 };
        faults.used_percent.store(percent, Ordering::SeqCst);
        if let Some(changes) = dies_after {
            faults.die_after(changes);
        }
        let random = self.random.lock().unwrap().fork();
        let threads = DiskThreads::new(id, random, self.trace.clone());
        let disk =
            Disk::faulty(Arc::clone(&faults)).with_threads(Threads::simulated(Arc::new(threads.clone())));
        let metadata = Metadata::open(&self.root(id).join("config"), disk.clone());
        let metadata = Arc::new(metadata.map_err(|error| (error.into(), Arc::clone(&faults)))?);
        let failure = Arc::new(OnceLock::new());
        let told = Arc::clone(&failure);
        let listener = Listener::new(move |event| {
            if let Event::Failed(failure) = event {
                let _ = told.set(failure.to_string());
            }
        });
        self.net.start(id);
        let start = Start {
            store: self.store_config(id),
            listener,
            metadata: Arc::clone(&metadata),
            settings: self.settings(id),
            limits: QueueLimits { bytes_max: 1 << 20, wait_max: Duration::from_millis(200) },
            disk,
            clock: self.clocks[id].clone(),
            sockets: Sockets::Simulated(self.net.host(id)),
            links: Default::default(),
        };
        let started = Replication::start_replica(start).await;
        let replication = started.map_err(|error| (error, Arc::clone(&faults)))?;
        let node = Arc::new(Node { id, replication, metadata, faults, failure });
        if !self.is_former(id) {
            self.hold(|observer| observer.recovered(self, &node));
        }
        let mut replicas = self.lock();
        replicas[id].incarnation += 1;
        replicas[id].process = Some(Process { node, threads });
        Ok(())
    }

    /// Stops a replica in order.
    pub(super) async fn stop(&self, id: usize) {
        let Some(node) = self.node(id) else { return };
        let stopped = within("a replica stops", node.replication.stop()).await;
        if let Err(error) = stopped {
            assert!(self.is_broken(id), "n{id} stops: {error}");
        }
        // Until here it may have written and acknowledged.
        self.look();
        self.lock()[id].process = None;
        self.net.end(id, End::Process);
    }

    /// Kills a replica's process, or takes the power from its host.
    pub(super) async fn crash(&self, id: usize, end: End) -> Option<Arc<Faults>> {
        self.look();
        let process = self.lock()[id].process.take()?;
        process.node.faults.die();
        self.net.end(id, end);
        process.threads.pause(false);
        within("a killed replica ends", process.node.group().crash()).await;
        Some(Arc::clone(&process.node.faults))
    }

    pub(super) fn node(&self, id: usize) -> Option<Arc<Node>> {
        self.lock()[id].node()
    }

    pub(super) fn is_running(&self, id: usize) -> bool {
        self.lock()[id].process.is_some()
    }

    /// Whether its disk was made to fail.
    pub(super) fn is_broken(&self, id: usize) -> bool {
        self.node(id)
            .is_none_or(|node| node.faults.is_dead() || node.faults.sync_fails.load(Ordering::SeqCst))
    }

    /// Has the invariants checked. Ends the simulation if one does not hold.
    pub(super) fn look(&self) {
        self.hold(|observer| observer.look(self));
    }

    fn hold(&self, look: impl FnOnce(&mut Observer) -> Result<(), String>) {
        if let Err(error) = look(&mut lock(&self.observer)) {
            panic!("{error}");
        }
    }

    pub(super) fn incarnation(&self, id: usize) -> u64 {
        self.lock()[id].incarnation
    }

    pub(super) fn running(&self) -> Vec<Arc<Node>> {
        self.lock().iter().filter_map(Replica::node).collect()
    }

    /// Returns a replica that says that it leads, of the highest term.
    pub(super) fn leader_now(&self) -> Option<(Arc<Node>, Term)> {
        let leaders = self.running().into_iter().filter_map(|node| {
            let role = node.replication.role().borrow().clone();
            if let Role::Leader(term) = role { Some((node, term)) } else { None }
        });
        leaders.max_by_key(|(_, term)| *term)
    }

    /// Sends until it is acknowledged.
    pub(super) async fn send_surely(&self, text: &str) {
        let sent = async {
            loop {
                if let Some((leader, _)) = self.leader_now()
                    && leader.send("A", text).await.is_ok()
                {
                    return;
                }
                tokio::time::sleep(Duration::from_millis(10)).await;
            }
        };
        within("a message is acknowledged", sent).await;
    }

    /// Holds a process, or lets it go on.
    pub(super) fn pause(&self, id: usize, paused: bool) {
        self.net.pause(id, paused);
        if let Some(process) = &self.lock()[id].process {
            process.threads.pause(paused);
        }
    }

    /// Withholds the CPU from a replica's Raft tasks and disk threads. What it has already sent still arrives.
    pub(super) async fn starve(&self, id: usize, time: Duration) {
        let Some(process) = self.lock()[id].process.clone() else { return };
        let pause = |is_paused| {
            process.node.group().runtimes.event_loop.pause(is_paused);
            process.threads.pause(is_paused);
        };
        pause(true);
        tokio::time::sleep(time).await;
        pause(false);
    }

    /// Holds only the disk's threads of a process, or lets them go on.
    pub(super) fn hang_disk(&self, id: usize, hangs: bool) {
        if let Some(process) = &self.lock()[id].process {
            process.threads.pause(hangs);
        }
    }

    pub(super) fn set_speed(&self, id: usize, speed: Speed) {
        if let Some(process) = &self.lock()[id].process {
            process.threads.set_speed(speed);
        }
    }

    pub(super) fn jump_clock(&self, id: usize, by_ms: i64) {
        self.clocks[id].jump_ms(by_ms);
    }

    /// Cuts all ways from and to a host.
    pub(super) fn isolate(&self, id: usize) {
        let others = self.ids().filter(|other| *other != id);
        self.net.cut(others.flat_map(|other| [(id, other), (other, id)]));
    }

    /// Takes away what was done to the network, the hosts and the disks that run.
    pub(super) fn heal(&self) {
        self.net.heal();
        for id in self.ids() {
            self.pause(id, false);
            self.set_speed(id, QUICK);
        }
    }

    fn lock(&self) -> MutexGuard<'_, Vec<Replica>> {
        lock(&self.replicas)
    }
}
