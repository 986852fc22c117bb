//! A name server and brokers as processes, which a test can kill, stop, pause and restart.

use std::net::{Ipv4Addr, SocketAddr};
use std::ops::{Deref, Range};
use std::path::{Path, PathBuf};
use std::process::{Command as Process, ExitStatus};
use std::time::Duration;

use rustix::process::Signal;
use tempfile::TempDir;

use super::net::Net;
use super::{
    ChildProcess, GROUP, KEEP_MESSAGES, MQBROKER, MQNAMESRV, Mqadmin, PATIENCE, Peer, Servers, Socket,
    broker_port, free_port, http, wait,
};

/// Lines of each log that a failed test prints.
const LINES_OF_A_FAILURE: usize = 60;

/// A name server and the replicas of [`GROUP`]. The processes end with it.
pub(crate) struct ProcessCluster {
    pub(crate) replicas: Vec<Replica>,
    /// The arguments of brokers that start from now on. They take precedence over a replica's own.
    pub(crate) settings: Vec<String>,
    /// `RLIMIT_DATA` of the brokers that start from now on, in bytes. It does not apply with a `net`.
    pub(crate) data_limit: Option<u64>,
    pub(crate) namesrv_addr: SocketAddr,
    /// Creates the client that queries the state of the replica at an address. It can have credentials or a short timeout.
    pub(crate) observer: Box<dyn Fn(String) -> Peer + Send + Sync>,
    namesrv: Option<ChildProcess>,
    java_opt: String,
    pub(crate) folder: TempDir,
    pub(crate) net: Option<Net>,
}

pub(crate) struct Replica {
    /// The number in `n0`.
    pub(crate) id: u64,
    /// Where clients reach it.
    pub(crate) address: SocketAddr,
    /// Where the other replicas reach it.
    pub(crate) raft_address: SocketAddr,
    /// Open after [`Replica::open_grpc_and_http`].
    pub(crate) grpc_port: u16,
    /// Open after [`Replica::open_grpc_and_http`].
    pub(crate) http: SocketAddr,
    pub(crate) store: PathBuf,
    pub(crate) settings: Vec<String>,
    /// `ROCKETMQ_ZONE`.
    pub(crate) zone: Option<&'static str>,
    /// The working directory. A relative path then differs between replicas, as a path does between hosts.
    pub(crate) directory: Option<PathBuf>,
    process: Option<ChildProcess>,
    /// What the processes before this one printed.
    printed: String,
}

impl Replica {
    /// Makes the replica serve gRPC, metrics and probes from its next start on.
    pub(crate) fn open_grpc_and_http(&mut self) {
        self.settings.extend([
            format!("grpcServerPort={}", self.grpc_port),
            "metricsExporterType=PROM".to_owned(),
            format!("metricsPromExporterPort={}", self.http.port()),
        ]);
    }
}

impl ProcessCluster {
    /// Starts the name server.
    pub(crate) fn new(settings: &[&str]) -> Self {
        Self::new_in(None, "", settings)
    }

    /// Starts the name server. With `net`, each replica gets a network namespace. `java_opt` is the `JAVA_OPT_EXT` of all servers.
    pub(crate) fn new_in(net: Option<Net>, java_opt: &str, settings: &[&str]) -> Self {
        let folder = tempfile::tempdir().expect("a temporary folder");
        let host = net.as_ref().map_or(Ipv4Addr::LOCALHOST, Net::host);
        let (namesrv, namesrv_addr) =
            start_namesrv_at((host, broker_port()).into(), folder.path(), java_opt, &[]);
        // The test is the administrator.
        let trusted = net.as_ref().map(|net| format!("trustedAddresses={},{}", net.host(), net.ipv6(254)));
        let settings = trusted.into_iter().chain(settings.iter().map(|&text| text.to_owned())).collect();
        Self {
            replicas: Vec::new(),
            settings,
            data_limit: None,
            namesrv_addr,
            observer: Box::new(Peer::new),
            namesrv: Some(namesrv),
            java_opt: java_opt.into(),
            folder,
            net,
        }
    }

    /// Kills the name server, and starts it again.
    pub(crate) fn restart_namesrv(&mut self) {
        self.restart_namesrv_with(&[]);
    }

    pub(crate) fn restart_namesrv_with(&mut self, settings: &[&str]) {
        self.namesrv = None;
        self.namesrv =
            Some(start_namesrv_at(self.namesrv_addr, self.folder.path(), &self.java_opt, settings).0);
    }

    /// Returns what the name server printed since its last start.
    pub(crate) fn printed_by_namesrv(&self) -> String {
        self.namesrv.as_ref().map(ChildProcess::output).unwrap_or_default()
    }

    /// Assigns addresses and a store to a broker, and returns its index. It is not started.
    pub(crate) fn add_broker(&mut self, id: u64) -> usize {
        let index = self.replicas.len();
        let host = self.net.as_ref().map_or(Ipv4Addr::LOCALHOST, |net| net.node(index));
        self.replicas.push(Replica {
            id,
            address: SocketAddr::from((host, broker_port())),
            raft_address: SocketAddr::from((host, free_port())),
            grpc_port: free_port(),
            http: SocketAddr::from((host, free_port())),
            store: self.folder.path().join(format!("n{id}")),
            settings: Vec::new(),
            zone: None,
            directory: None,
            process: None,
            printed: String::new(),
        });
        index
    }

    /// Adds Raft replicas whose `dLegerPeers` name all replicas so far. They are not started.
    pub(crate) fn add_raft_replicas(&mut self, ids: Range<u64>) {
        let added: Vec<_> = ids.map(|id| self.add_broker(id)).collect();
        let peers: Vec<_> = self.replicas.iter().map(|r| format!("n{}-{}", r.id, r.raft_address)).collect();
        for index in added {
            let replica = &mut self.replicas[index];
            replica.settings = vec![
                "enableDLegerCommitLog=true".to_owned(),
                format!("dLegerGroup={GROUP}"),
                format!("dLegerPeers={}", peers.join(";")),
                format!("dLegerSelfId=n{}", replica.id),
            ];
        }
    }

    /// Returns a replica's file of `-c`. The replica is started with it if it exists.
    pub(crate) fn file(&self, replica: usize) -> PathBuf {
        self.folder.path().join(format!("n{}.conf", self.replicas[replica].id))
    }

    /// Returns the file that replaces `/etc/fstab` for the servers and `mqadmin`. It need not exist.
    pub(crate) fn fstab(&self) -> PathBuf {
        self.folder.path().join("fstab")
    }

    fn command(&self, replica: usize) -> Process {
        let mut process = match (&self.net, self.data_limit) {
            (Some(net), _) => net.process(replica, MQBROKER),
            (None, None) => Process::new(MQBROKER),
            (None, Some(bytes)) => {
                let mut shell = Process::new("sh");
                shell.args(["-c", &format!(r#"ulimit -d {} && exec "$0" "$@""#, bytes >> 10), MQBROKER]);
                shell
            }
        };
        if self.file(replica).exists() {
            process.arg("-c").arg(self.file(replica));
        }
        let Replica { address, store, settings, zone, directory, .. } = &self.replicas[replica];
        process
            .args(broker_arguments(self.namesrv_addr, *address, store))
            .args(settings)
            .args(&self.settings);
        process.env("HOME", self.folder.path()).env("JAVA_OPT_EXT", &self.java_opt);
        // jemalloc keeps freed memory in each of four arenas per core, so memory limits would depend on the machine.
        process.env("_RJEM_MALLOC_CONF", "narenas:1");
        process.envs(zone.map(|zone| ("ROCKETMQ_ZONE", zone))).env("LIBMOUNT_FSTAB", self.fstab());
        if let Some(directory) = directory {
            process.current_dir(directory);
        }
        process
    }

    /// Starts a replica's process; see [`Self::booted`].
    pub(crate) fn spawn(&mut self, replica: usize) {
        let name = format!("n{}", self.replicas[replica].id);
        self.replicas[replica].process = Some(ChildProcess::start(&name, &mut self.command(replica)));
    }

    /// Waits until a replica that was just started serves.
    pub(crate) async fn booted(&mut self, replica: usize) {
        let process = self.process(replica);
        wait("a replica that serves", async || {
            if let Some(status) = process.ended() {
                panic!("replica {replica} ended with {status}:\n{}", process.output());
            }
            process.output().contains("boot success").then_some(())
        })
        .await;
    }

    /// Waits until a replica's `/readyz` succeeds.
    pub(crate) async fn ready(&mut self, replica: usize) {
        self.booted(replica).await;
        let address = self.replicas[replica].http;
        wait("a ready broker", async || (http::get(address, "/readyz").await.0 == 200).then_some(())).await;
    }

    /// Starts a replica again and waits until it serves.
    pub(crate) async fn restart(&mut self, replica: usize) {
        self.spawn(replica);
        self.booted(replica).await;
    }

    /// Starts replicas at once, and waits until they serve.
    pub(crate) async fn start_replicas(&mut self, replicas: Range<usize>) {
        replicas.clone().for_each(|replica| self.spawn(replica));
        for replica in replicas {
            self.booted(replica).await;
        }
    }

    /// Starts a broker that belongs to the caller, on a new port and the store `name`, and waits until it serves.
    pub(crate) fn launch(&self, name: &str, settings: &[&str]) -> (ChildProcess, Peer) {
        let (port, store) = (broker_port(), self.folder.path().join(name));
        let all: Vec<_> = self.settings.iter().map(String::as_str).chain(settings.iter().copied()).collect();
        (start_broker(self.namesrv_addr, port, &store, &all), Peer::new(format!("127.0.0.1:{port}")))
    }

    /// Returns the process of a replica, which must be running.
    pub(crate) fn process(&mut self, replica: usize) -> &mut ChildProcess {
        self.replicas[replica].process.as_mut().unwrap_or_else(|| panic!("replica {replica} is not running"))
    }

    fn forget_process(&mut self, replica: usize) {
        self.replicas[replica].printed = self.printed(replica);
        self.replicas[replica].process = None;
    }

    /// Kills a replica as a crash does.
    pub(crate) fn kill(&mut self, replica: usize) {
        self.process(replica).kill();
        self.forget_process(replica);
    }

    /// Stops a replica with SIGTERM. It must exit with success.
    pub(crate) async fn terminate(&mut self, replica: usize) {
        self.begin_to_terminate(replica);
        self.terminated(replica).await;
    }

    pub(crate) fn begin_to_terminate(&mut self, replica: usize) {
        self.process(replica).signal(Signal::TERM);
    }

    /// Waits until a replica that received SIGTERM has exited.
    pub(crate) async fn terminated(&mut self, replica: usize) {
        let process = self.process(replica);
        let status = wait("the end of a replica after SIGTERM", async || process.ended()).await;
        assert!(status.success(), "replica {replica} ended with {status}:\n{}", process.output());
        self.forget_process(replica);
    }

    /// Stops all running replicas at once.
    pub(crate) async fn terminate_all(&mut self) {
        let running = self.running_replicas();
        for replica in &running {
            self.begin_to_terminate(*replica);
        }
        for replica in running {
            self.terminated(replica).await;
        }
    }

    /// Suspends a replica: it keeps its connections and responds to nothing.
    pub(crate) fn pause(&mut self, replica: usize) {
        self.process(replica).signal(Signal::STOP);
    }

    pub(crate) fn resume(&mut self, replica: usize) {
        self.process(replica).signal(Signal::CONT);
    }

    /// Returns how a replica exited, if it did.
    pub(crate) fn ended(&mut self, replica: usize) -> Option<ExitStatus> {
        self.process(replica).ended()
    }

    /// Repeats a command until it prints `text`. For output that depends on registrations or on the replicas' polls of each other.
    pub(crate) async fn await_printed(&self, line: &str, text: &str) {
        let prints = async || self.mqadmin(line).run().printed().contains(text).then_some(());
        wait(&format!("{line} prints {text:?}"), prints).await;
    }

    /// Returns what a replica printed since its first start.
    pub(crate) fn printed(&self, replica: usize) -> String {
        let Replica { process, printed, .. } = &self.replicas[replica];
        format!("{printed}{}", process.as_ref().map(ChildProcess::output).unwrap_or_default())
    }
}

impl Servers for ProcessCluster {
    fn namesrv_addr(&self) -> String {
        self.namesrv_addr.to_string()
    }

    fn size(&self) -> usize {
        self.replicas.len()
    }

    fn is_running(&self, replica: usize) -> bool {
        self.replicas[replica].process.is_some()
    }

    fn address(&self, replica: usize) -> String {
        self.replicas[replica].address.to_string()
    }

    fn grpc_address(&self, replica: usize) -> String {
        let Replica { address, grpc_port, .. } = &self.replicas[replica];
        format!("{}:{grpc_port}", address.ip())
    }

    fn observer(&self, replica: usize) -> Peer {
        (self.observer)(self.address(replica))
    }

    fn mqadmin(&self, line: &str) -> Mqadmin {
        Mqadmin::new(line).at(self.namesrv_addr).env("LIBMOUNT_FSTAB", self.fstab())
    }
}

impl Drop for ProcessCluster {
    /// Prints the end of each log if the test failed, and saves the logs in `QUORATE_LOGS`.
    fn drop(&mut self) {
        let folder = std::env::var_os("QUORATE_LOGS").map(PathBuf::from);
        for (replica, Replica { id, address, .. }) in self.replicas.iter().enumerate() {
            let printed = self.printed(replica);
            if let Some(folder) = &folder {
                let name = std::thread::current().name().unwrap_or("test").replace("::", "-");
                let path = folder.join(format!("{name}-n{id}.log"));
                let _ = quorate_base::env::Disk::real().replace(&path, printed.as_bytes());
            }
            if std::thread::panicking() && !printed.is_empty() {
                let lines: Vec<_> = printed.lines().collect();
                let last = &lines[lines.len().saturating_sub(LINES_OF_A_FAILURE)..];
                eprintln!("-- n{id} at {address}:\n{}", last.join("\n"));
            }
        }
    }
}

/// A [`ProcessCluster`] with a single broker, whose process the test controls.
pub(crate) struct Processes {
    pub(crate) broker: ChildProcess,
    servers: ProcessCluster,
}

impl Deref for Processes {
    type Target = ProcessCluster;

    fn deref(&self) -> &ProcessCluster {
        &self.servers
    }
}

impl Processes {
    /// Starts a name server, and a broker with these arguments.
    pub(crate) fn start(settings: &[&str]) -> Self {
        let mut servers = ProcessCluster::new(settings);
        servers.add_broker(0);
        servers.replicas[0].store = servers.folder.path().join("store");
        Self { broker: boot("mqbroker", &mut servers.command(0)), servers }
    }

    /// Starts the broker again on its store. The previous one must have exited.
    pub(crate) fn start_broker(&mut self) {
        self.broker = boot("mqbroker", &mut self.command(0));
    }

    /// Starts the broker again on its store, and kills it after `delay` whatever it is doing.
    pub(crate) fn start_and_kill_broker(&mut self, delay: Duration) {
        self.broker = ChildProcess::start("mqbroker", &mut self.command(0));
        // The moment of a kill, not a wait for a condition.
        std::thread::sleep(delay);
        self.broker.kill();
    }

    pub(crate) fn store(&self) -> PathBuf {
        self.replicas[0].store.clone()
    }

    pub(crate) fn broker_addr(&self) -> String {
        self.address(0)
    }

    /// Returns a client with a connection of its own.
    pub(crate) fn peer(&self) -> Peer {
        self.servers.peer(0)
    }

    pub(crate) async fn socket(&self) -> Socket {
        Socket::open(&self.broker_addr()).await
    }

    /// Stops the broker with SIGTERM. It must exit with success.
    pub(crate) fn stop(mut self) {
        assert!(self.broker.terminate().success(), "{}", self.broker.output());
    }
}

fn boot(name: &str, process: &mut Process) -> ChildProcess {
    let mut child = ChildProcess::start(name, process);
    child.wait_for_line("boot success", PATIENCE);
    child
}

/// Starts `mqnamesrv` on a free port.
pub(crate) fn start_namesrv(folder: &Path) -> (ChildProcess, SocketAddr) {
    start_namesrv_at((Ipv4Addr::LOCALHOST, broker_port()).into(), folder, "", &[])
}

pub(crate) fn start_namesrv_at(
    address: SocketAddr,
    folder: &Path,
    java_opt: &str,
    settings: &[&str],
) -> (ChildProcess, SocketAddr) {
    let (host, port, mut process) = (address.ip(), address.port(), Process::new(MQNAMESRV));
    process.env("HOME", folder).env("JAVA_OPT_EXT", java_opt).env("LIBMOUNT_FSTAB", folder.join("fstab"));
    process.args([format!("bindAddress={host}"), format!("listenPort={port}")]).args(settings);
    (boot("mqnamesrv", &mut process), address)
}

/// Starts `mqbroker` with overrides on a port and store of choice.
pub(crate) fn start_broker(namesrv: SocketAddr, port: u16, store: &Path, overrides: &[&str]) -> ChildProcess {
    boot("mqbroker", &mut broker_process(namesrv, port, store, overrides))
}

/// Returns the process that [`start_broker`] starts.
pub(crate) fn broker_process(namesrv: SocketAddr, port: u16, store: &Path, overrides: &[&str]) -> Process {
    let mut process = Process::new(MQBROKER);
    process.args(broker_arguments(namesrv, SocketAddr::from(([127, 0, 0, 1], port)), store)).args(overrides);
    process
}

fn broker_arguments(namesrv: SocketAddr, address: SocketAddr, store: &Path) -> [String; 8] {
    [
        "-n".to_owned(),
        namesrv.to_string(),
        format!("brokerName={GROUP}"),
        format!("brokerIP1={}", address.ip()),
        format!("bindAddress={}", address.ip()),
        format!("listenPort={}", address.port()),
        format!("storePathRootDir={}", store.display()),
        KEEP_MESSAGES.to_owned(),
    ]
}
