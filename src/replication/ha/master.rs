//! The master's side: sends the log to slaves, and knows how far they are.
//!
//! Two threads for each slave, as a piece of the log may have to come from the disk first. Only committed bytes are sent, so a slave
//! never has what its master may lose: under SYNC_FLUSH they are synced before.

use std::collections::{BTreeMap, HashMap};
use std::io::{self, IoSlice, Read, Write};
use std::net::{IpAddr, Shutdown, SocketAddr};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::thread::JoinHandle;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::future::BoxFuture;
use quorate_base::env::{lock, spawn, spawn_blocking};
use quorate_base::model::PhysicalOffset;
use quorate_protocol::net::{Listener, descriptors};
use quorate_protocol::tls::{Blocking, Stream};
use quorate_store::Store;
use rustix::io::Errno;
use tokio::net::TcpListener;
use tokio::sync::oneshot;
use tracing::{info, warn};

use super::acknowledged::{self, Acknowledged};
use super::backlog::Backlog;
use super::{COMPARES, HEADER_BYTES, HaSettings, REPORT_BYTES, Rate};
use crate::peer_auth::{self, PeerAuth, Port};

/// Slaves beyond this are not served.
const SLAVES_MAX: usize = 64;
/// How long slaves may take for the rest of the log when the master stops. RocketMQ's goes on for as long.
const REST_WITHIN: Duration = Duration::from_secs(3);

/// How long the log may grow before the next piece of it is sent, while nobody waits for copies: each piece costs both brokers some system calls.
/// RocketMQ's masters wait 100 ms.
const GATHER: Duration = Duration::from_millis(5);
/// Time between two attempts to send an entry that is corrupt.
const REPAIR_POLL: Duration = Duration::from_millis(50);
/// Pause before those that are left are counted again.
const LEFT_LOOK: Duration = Duration::from_millis(10);

/// Decides whether a peer may connect to the HA port.
pub type SlaveGate = Arc<dyn Fn(SocketAddr) -> BoxFuture<'static, bool> + Send + Sync>;

/// The slaves that are connected to this broker.
#[derive(Debug)]
pub struct Slaves {
    store: Arc<Store>,
    settings: HaSettings,
    state: Mutex<State>,
    stopping: AtomicBool,
    /// Somebody has waited for copies: what is committed is sent at once from then on.
    awaited: AtomicBool,
    /// What any slave can have of this log since the start.
    given: PhysicalOffset,
    acknowledged: Arc<Acknowledged>,
    port: u16,
    /// Takes new slaves, and syncs `acknowledged`.
    accepting: Mutex<Option<tokio::task::JoinHandle<()>>>,
    threads: Mutex<Vec<JoinHandle<()>>>,
}

#[derive(Debug, Default)]
struct State {
    slaves: BTreeMap<u64, Arc<Connection>>,
    /// Who waits for copies, by the end of what is to be copied.
    waiting: BTreeMap<(PhysicalOffset, u64), Waiting>,
    /// Numbers both.
    next: u64,
    /// How far the log was sent to those who have left. A slave that has more has it from a log that was lost, perhaps with this broker's power,
    /// and must not go on with this one.
    sent: HashMap<IpAddr, u64>,
}

#[derive(Debug)]
struct Waiting {
    slaves: usize,
    done: oneshot::Sender<()>,
}

/// Whether slaves have what was sent.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Copied {
    /// As many as were asked for.
    Yes,
    /// There are not that many, or they are too far behind.
    NoSlave,
    /// Not in time.
    Late,
}

/// A slave, as its master sees it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SlaveStatus {
    /// Where it is connected from.
    pub address: SocketAddr,
    /// What it has of the log, as it says; `None` before its first word.
    pub acked: Option<PhysicalOffset>,
    /// What was sent to it.
    pub sent: PhysicalOffset,
    /// Whether it counts for sends that wait for slaves.
    pub in_sync: bool,
    /// Bytes that it got in the last full second.
    pub bytes_per_second: u64,
}

#[derive(Debug)]
struct Connection {
    address: SocketAddr,
    link: Blocking,
    /// [`NOTHING`] before the first report.
    acked: AtomicU64,
    /// Whether `acked` is what it has. Its first report only says from where on it wants the log, which it may do to compare.
    compared: AtomicBool,
    sent: AtomicU64,
    closed: AtomicBool,
    rate: Mutex<Rate>,
    backlog: Mutex<Backlog>,
}

const NOTHING: u64 = u64::MAX;

impl Slaves {
    /// Serves slaves that connect to `listener`, until told to stop. `given` is what slaves can have of this log by now: all of it, or anything
    /// if it is a group's, which other replicas give to slaves, too.
    pub fn serve(
        store: Arc<Store>,
        listener: TcpListener,
        settings: HaSettings,
        given: PhysicalOffset,
    ) -> io::Result<Arc<Self>> {
        Self::serve_with(store, listener.into(), settings, given, (None, None))
    }

    /// Like [`Slaves::serve`], for the slaves that `auth` and `gate` admit.
    pub fn serve_with(
        store: Arc<Store>,
        listener: Listener,
        settings: HaSettings,
        given: PhysicalOffset,
        (auth, gate): (Option<Arc<PeerAuth>>, Option<SlaveGate>),
    ) -> io::Result<Arc<Self>> {
        // A power failure may have shortened the log.
        acknowledged::limit(&store, store.log().committed())?;
        let slaves = Arc::new(Self {
            store,
            settings,
            state: Mutex::default(),
            stopping: AtomicBool::new(false),
            awaited: AtomicBool::new(false),
            given,
            acknowledged: Arc::default(),
            port: listener.local_addr().port(),
            accepting: Mutex::default(),
            threads: Mutex::default(),
        });
        let accepting = spawn({
            let slaves = Arc::clone(&slaves);
            async move {
                let syncing = async {
                    loop {
                        tokio::time::sleep(acknowledged::SYNC_INTERVAL).await;
                        slaves.sync_acknowledged().await;
                    }
                };
                tokio::select! {
                    () = Arc::clone(&slaves).accept(listener, auth, gate) => {}
                    () = syncing => {}
                }
            }
        });
        *lock(&slaves.accepting) = Some(accepting);
        Ok(slaves)
    }

    /// Returns the port that slaves connect to.
    pub fn port(&self) -> u16 {
        self.port
    }

    /// Waits until so many slaves have the log up to `end`.
    pub async fn copied(&self, end: PhysicalOffset, slaves: usize, within: Duration) -> Copied {
        self.awaited.store(true, Ordering::Relaxed);
        let (key, done) = {
            let mut state = self.lock();
            if state.count_with(end) >= slaves {
                return Copied::Yes;
            }
            if self.count_in_sync(&state, end) < slaves {
                return Copied::NoSlave;
            }
            let (done, copied) = oneshot::channel();
            state.next += 1;
            let key = (end, state.next);
            state.waiting.insert(key, Waiting { slaves, done });
            (key, copied)
        };
        match tokio::time::timeout(within, done).await {
            Ok(Ok(())) => Copied::Yes,
            Ok(Err(_)) => Copied::NoSlave,
            Err(_) => {
                self.lock().waiting.remove(&key);
                Copied::Late
            }
        }
    }

    /// Returns how long so many slaves need for the end of the log, if they are falling behind.
    pub fn backlog(&self, slaves: usize) -> Option<Duration> {
        let (end, now) = (self.store.log().committed().0, self.store.clock().instant());
        let lag = |slave: &Connection| end.checked_sub(slave.acked.load(Ordering::Acquire));
        let state = self.lock();
        let lags = state.slaves.values().filter_map(|slave| Some((lag(slave)?, slave)));
        let is_enough = |(bytes, _): &(u64, _)| state.count_with(PhysicalOffset(end - bytes)) >= slaves;
        let (bytes, slowest) = lags.filter(is_enough).min_by_key(|(bytes, _)| *bytes)?;
        lock(&slowest.backlog).delay(bytes, now)
    }

    /// Records that a client is about to be told that so many slaves have the log up to `end`.
    pub fn record_acknowledged(&self, end: PhysicalOffset, slaves: usize) {
        // One write covers all the sends that the same report has released.
        self.acknowledged.raise(&self.store, end, || {
            let state = self.lock();
            let acked =
                state.slaves.values().map(|slave| PhysicalOffset(slave.acked.load(Ordering::Acquire)));
            acked
                .filter(|acked| acked.0 != NOTHING && state.count_with(*acked) >= slaves)
                .max()
                .unwrap_or(end)
        });
    }

    async fn sync_acknowledged(&self) {
        if self.acknowledged.is_dirty() {
            let acknowledged = Arc::clone(&self.acknowledged);
            let _ = spawn_blocking(move || acknowledged.sync()).await;
        }
    }

    /// Returns all slaves that are connected.
    pub fn status(&self) -> Vec<SlaveStatus> {
        let end = self.store.log().committed();
        let gap_max = self.settings.gap_max;
        let second = self.store.clock().now_ms() / 1000;
        let state = self.lock();
        state.slaves.values().map(|slave| slave.status(end, gap_max, second)).collect()
    }

    /// Returns whether a slave is near enough to serve readers.
    pub fn has_one_in_sync(&self) -> bool {
        self.count_in_sync(&self.lock(), self.store.log().committed()) > 0
    }

    /// Takes no new slaves, and lets all go when those that are in sync have everything: one may be the next master. Returns when nothing of
    /// this uses the store any more.
    pub async fn stop(&self) {
        let accepting = lock(&self.accepting).take();
        if let Some(accepting) = accepting {
            accepting.abort();
            let _ = accepting.await;
        }
        let rest = async {
            let in_sync = || self.status().iter().filter(|slave| slave.in_sync).count();
            // Others may leave meanwhile.
            while self.copied(self.store.log().committed(), in_sync(), REST_WITHIN).await != Copied::Yes {
                tokio::time::sleep(LEFT_LOOK).await;
            }
        };
        if tokio::time::timeout(REST_WITHIN, rest).await.is_err() {
            warn!("a slave has not replicated the end of the log");
        }
        self.close();
        self.sync_acknowledged().await;
        let threads = std::mem::take(&mut *lock(&self.threads));
        let joined = spawn_blocking(|| threads.into_iter().for_each(|thread| drop(thread.join())));
        let _ = joined.await;
    }

    fn close(&self) {
        self.stopping.store(true, Ordering::Release);
        let mut state = self.lock();
        state.waiting.clear();
        state.slaves.values().for_each(|slave| slave.close());
        drop(state);
        self.store.log().wake();
    }

    fn is_stopping(&self) -> bool {
        self.stopping.load(Ordering::Acquire)
    }

    fn count_in_sync(&self, state: &State, end: PhysicalOffset) -> usize {
        let gap_max = self.settings.gap_max;
        let acked = state.slaves.values().map(|slave| slave.acked.load(Ordering::Acquire));
        acked.filter(|acked| *acked != NOTHING && end.0.saturating_sub(*acked) < gap_max).count()
    }

    async fn accept(
        self: Arc<Self>,
        listener: Listener,
        auth: Option<Arc<PeerAuth>>,
        gate: Option<SlaveGate>,
    ) {
        let is_open = auth.is_none();
        let admit = move |socket, address| {
            let (auth, gate) = (auth.clone(), gate.clone());
            async move {
                if let Some(gate) = gate
                    && !gate(address).await
                {
                    return Ok(None);
                }
                let is_reserved = descriptors::is_reserved(&socket);
                let link = match auth {
                    Some(auth) => auth.admit(socket, address, Port::Ha).await?,
                    None => Some(Stream::Plain(socket)),
                };
                Ok(link.map(|link| (link, address, is_reserved)))
            }
        };
        // An Apache RocketMQ slave may be silent for a heartbeat interval before its first report.
        let mut admitted = std::pin::pin!(peer_auth::admitted(listener, self.settings.housekeeping, admit));
        while let Some((link, address, is_reserved)) = admitted.next().await {
            // Without authentication, anything that connects from a trusted address counts as a slave.
            if is_open && is_reserved && self.lock().slaves.len() >= descriptors::STRANGERS_MAX {
                descriptors::warn_of_shortage();
            } else if let Err(error) = self.admit(link, address) {
                warn!(peer = %address, %error, "cannot serve a slave");
            }
        }
    }

    fn admit(self: &Arc<Self>, link: Stream, address: SocketAddr) -> io::Result<()> {
        let link = link.into_blocking()?;
        let (socket, housekeeping) = (link.socket(), self.settings.housekeeping);
        socket.set_read_timeout(Some(housekeeping))?;
        socket.set_write_timeout(Some(housekeeping))?;
        let connection = Arc::new(Connection {
            address,
            link,
            acked: AtomicU64::new(NOTHING),
            compared: AtomicBool::new(false),
            sent: AtomicU64::new(0),
            closed: AtomicBool::new(false),
            rate: Mutex::default(),
            backlog: Mutex::default(),
        });
        let number = {
            let mut state = self.lock();
            if self.is_stopping() || state.slaves.len() >= SLAVES_MAX {
                return Err(io::Error::other(format!("the limit of {SLAVES_MAX} slaves is reached")));
            }
            state.next += 1;
            let number = state.next;
            state.slaves.insert(number, Arc::clone(&connection));
            number
        };
        let slaves = Arc::clone(self);
        let serving = std::thread::Builder::new().name("ha-slave-in".into()).spawn(move || {
            let ended = slaves.serve_one(&connection);
            connection.close();
            slaves.lock().slaves.remove(&number);
            slaves.release();
            match ended {
                _ if slaves.is_stopping() => {}
                Ok(()) => info!(peer = %address, "a slave disconnected"),
                Err(reason) => warn!(peer = %address, reason, "closing the connection to a slave"),
            }
        });
        let thread = serving.inspect_err(|_| {
            self.lock().slaves.remove(&number);
        })?;
        let mut threads = lock(&self.threads);
        threads.retain(|thread| !thread.is_finished());
        threads.push(thread);
        Ok(())
    }

    /// Serves a slave until it leaves, or says why it cannot be served.
    fn serve_one(self: &Arc<Self>, slave: &Arc<Connection>) -> Result<(), String> {
        let Some(first) =
            slave.report().map_err(|error| format!("no offset report from the slave: {error}"))?
        else {
            return Ok(());
        };
        if [peer_auth::MAGIC, peer_auth::TLS_PREFACE].contains(&first.0.to_be_bytes()) {
            return Err("the slave offers a cluster secret, but this broker has none".into());
        }
        let (first, compares) = (PhysicalOffset(first.0 & !COMPARES), first.0 & COMPARES > 0);
        let log = self.store.log();
        let (min, end) = (log.min(), log.committed());
        let from = if first == PhysicalOffset(0) { min } else { first };
        if from > end {
            return Err(format!(
                "the slave's log ends at {first}, beyond the master's at {end}: it has data that this \
                 master never had. Make the slave the master, or restart it with an empty store"
            ));
        }
        if !compares && from > self.given && from.0 > self.lock().sent_to(slave.address.ip()) {
            return Err(format!(
                "the slave's log ends at {first}, beyond what this master sent to it: this master lost \
                 that data or never had it. Make the slave the master, or restart it with an empty store; \
                 if only the slave's address changed, restart this master"
            ));
        }
        if from < min {
            return Err(format!(
                "the slave's log ends at {first}, but the master's starts at {min}: the data in between \
                 has been deleted. Restart the slave with an empty store"
            ));
        }
        info!(peer = %slave.address, phy_offset = %from, tls = slave.link.is_tls(), "replicating to a slave");
        slave.sent.store(from.0, Ordering::Release);
        slave.acked.store(first.0, Ordering::Release);
        self.release();
        let sender = {
            let (slaves, slave) = (Arc::clone(self), Arc::clone(slave));
            std::thread::Builder::new().name("ha-slave-out".into()).spawn(move || {
                let sent = slaves.send(&slave, from);
                slave.close();
                sent
            })
        };
        let sender = sender.map_err(|error| format!("cannot start the sender thread: {error}"))?;
        let heard = loop {
            match slave.report() {
                Ok(Some(position)) if position.0 <= slave.sent.load(Ordering::Acquire) => {
                    slave.acked.store(position.0, Ordering::Release);
                    slave.compared.store(true, Ordering::Release);
                    lock(&slave.backlog).acked(position.0, log.committed().0, self.store.clock().instant());
                    self.release();
                }
                Ok(Some(position)) => {
                    break Err(format!("the slave reported offset {position}, beyond what it was sent"));
                }
                Ok(None) => break Ok(()),
                Err(error) => break Err(format!("no offset report from the slave: {error}")),
            }
        };
        slave.close();
        log.wake();
        let sender = sender.join();
        let address = slave.address.ip();
        let mut state = self.lock();
        let sent = state.sent_to(address);
        state.sent.insert(address, sent);
        drop(state);
        match sender {
            Ok(Err(Some(reason))) => Err(reason),
            Ok(_) => heard,
            Err(_) => Err("the sender thread panicked".into()),
        }
    }

    /// Sends the log from `at` on, until the connection ends. A reason, if the log is one.
    fn send(&self, slave: &Connection, mut at: PhysicalOffset) -> Result<(), Option<String>> {
        let log = self.store.log();
        let clock = self.store.clock();
        let mut last = clock.instant();
        let mut verified = quorate_store::VerifiedEnd::default();
        while !self.is_stopping() && !slave.is_closed() {
            let settings = self.settings;
            let committed = log.committed();
            let Some(bytes) = self.store.verified_chunk(at, settings.batch_bytes, &mut verified) else {
                return Err(Some(format!(
                    "the slave is too slow: the data at {at} was deleted before it was sent"
                )));
            };
            if bytes.is_empty() {
                let silent = clock.elapsed(last);
                if silent < settings.heartbeat && at < committed {
                    // The next entry is corrupt, and is being repaired.
                    std::thread::sleep(REPAIR_POLL);
                    continue;
                }
                if silent < settings.heartbeat {
                    let is_over = || self.is_stopping() || slave.is_closed();
                    log.wait_committed(at, settings.heartbeat - silent, is_over);
                    continue;
                }
                // An empty log may yet begin elsewhere, and a slave of Apache's would take this for its begin.
                if at.0 > 0 {
                    slave.write(at, &[]).map_err(|_| None)?;
                }
            } else {
                let len = bytes.len() as u64;
                // First, as the slave may answer at once.
                slave.sent.store(at.0 + len, Ordering::Release);
                slave.write(at, &bytes).map_err(|error| {
                    // The kernel reads the log for the socket, and says so if the disk fails.
                    let is_unreadable = error.raw_os_error() == Some(Errno::FAULT.raw_os_error());
                    is_unreadable.then(|| format!("cannot read the log at {at} from disk"))
                })?;
                at = at.plus(len);
                let second = clock.now_ms() / 1000;
                let sent = slave.rate().count(second, len);
                if settings.bytes_per_second.is_some_and(|max| sent >= max) {
                    let rest = 1000 - clock.now_ms().rem_euclid(1000);
                    std::thread::sleep(Duration::from_millis(rest.unsigned_abs()));
                }
                if bytes.len() < settings.batch_bytes && !self.awaited.load(Ordering::Relaxed) {
                    std::thread::sleep(GATHER);
                }
            }
            last = clock.instant();
        }
        Ok(())
    }

    /// Answers those whose messages have been copied, and those for whom nobody is left.
    fn release(&self) {
        let mut state = self.lock();
        while let Some((key, waiting)) = state.waiting.pop_first() {
            if state.count_with(key.0) >= waiting.slaves {
                let _ = waiting.done.send(());
            } else if state.slaves.len() < waiting.slaves {
                drop(waiting);
            } else {
                state.waiting.insert(key, waiting);
                return;
            }
        }
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        lock(&self.state)
    }
}

impl State {
    /// Returns how far the log was sent to an address.
    fn sent_to(&self, address: IpAddr) -> u64 {
        let connected = self.slaves.values().filter(|slave| slave.address.ip() == address);
        let sent = connected.map(|slave| slave.sent.load(Ordering::Acquire));
        sent.chain(self.sent.get(&address).copied()).max().unwrap_or(0)
    }

    /// Counts the slaves that have the log up to `end`.
    fn count_with(&self, end: PhysicalOffset) -> usize {
        let has = |slave: &&Arc<Connection>| {
            slave.compared.load(Ordering::Acquire) && slave.acked.load(Ordering::Acquire) >= end.0
        };
        self.slaves.values().filter(has).count()
    }
}

impl Connection {
    /// Waits for the slave's next word. `None` when it closes the connection.
    fn report(&self) -> io::Result<Option<PhysicalOffset>> {
        let mut bytes = [0; REPORT_BYTES];
        match (&self.link).read_exact(&mut bytes) {
            Ok(()) => Ok(Some(PhysicalOffset(u64::from_be_bytes(bytes)))),
            Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => Ok(None),
            Err(error) => Err(error),
        }
    }

    fn write(&self, position: PhysicalOffset, body: &[u8]) -> io::Result<()> {
        let mut header = [0; HEADER_BYTES];
        header[..8].copy_from_slice(&position.0.to_be_bytes());
        header[8..].copy_from_slice(&u32::try_from(body.len()).map_err(io::Error::other)?.to_be_bytes());
        let mut parts = [IoSlice::new(&header), IoSlice::new(body)];
        let mut parts = &mut parts[..];
        while !parts.is_empty() {
            match (&self.link).write_vectored(parts) {
                Ok(0) => return Err(io::ErrorKind::WriteZero.into()),
                Ok(written) => IoSlice::advance_slices(&mut parts, written),
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }

    fn close(&self) {
        // It may be closed already.
        let _ = self.link.socket().shutdown(Shutdown::Both);
        self.closed.store(true, Ordering::Release);
    }

    fn is_closed(&self) -> bool {
        self.closed.load(Ordering::Acquire)
    }

    fn rate(&self) -> MutexGuard<'_, Rate> {
        lock(&self.rate)
    }

    fn status(&self, end: PhysicalOffset, gap_max: u64, second: i64) -> SlaveStatus {
        let acked = Some(self.acked.load(Ordering::Acquire)).filter(|acked| *acked != NOTHING);
        SlaveStatus {
            address: self.address,
            acked: acked.map(PhysicalOffset),
            sent: PhysicalOffset(self.sent.load(Ordering::Acquire)),
            in_sync: acked.is_some_and(|acked| end.0.saturating_sub(acked) < gap_max),
            bytes_per_second: self.rate().in_last(second),
        }
    }
}
