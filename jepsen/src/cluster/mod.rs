//! The servers of a run: real `mqnamesrv` and `mqbroker` processes, each on a host of its own.

use std::fs;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use anyhow::{Context as _, Result, bail, ensure};
use quorate::remoting::body::RaftStatus;
use quorate::remoting::{self, Client, ClientConfig, RequestCode, json};
use rustix::process::{Pid, Signal, kill_process};
use tokio::io::AsyncWriteExt as _;
use tokio::time::{Instant, sleep, timeout};

use crate::bucket_ports::BucketPorts;
use crate::checker::identity;
use crate::disk::{self, Volume};
use crate::net::{self, HostId, Net, dns};
use crate::pair::Roles;
use crate::security::{self, signed};

/// The group, which is the brokerName.
pub(crate) const GROUP: &str = "broker-a";
/// The groups of a combined run. Their ports are `GROUP_PORT_STEP` apart.
const GROUPS: [&str; 2] = [GROUP, "broker-b"];
const GROUP_PORT_STEP: u16 = 100;
const BROKER_PORT: u16 = 10911;
const GRPC_PORT: u16 = 8081;
const RAFT_PORT: u16 = 40911;
const NAMESRV_PORT: u16 = 9876;
/// Where the clients of a host reach the gateway on that host.
pub(crate) const GATEWAY_ADDRESS: &str = "127.0.0.1:9876";
/// The default gRPC port of that gateway.
pub(crate) const GATEWAY_GRPC_ADDRESS: &str = "127.0.0.1:9877";
/// Where a run with bucket faults archives its log.
pub(crate) const ARCHIVE_URL: &str = "s3://quorate/archive";
const BUCKET: &str = "quorate";
/// The prefix of the tier's objects in the bucket.
pub(crate) const TIER_PREFIX: &str = "tier";
/// The access key and the secret key of the S3 server.
const BUCKET_KEYS: (&str, &str) = ("test", "test-secret");
const METRICS_PORT: u16 = 5557;
/// Installs and runs the S3 server.
const SEAWEEDFS: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../tests/seaweedfs");
/// Name servers of a run.
pub(crate) const NAMESRVS: usize = 2;
/// The size of a CommitLog segment.
pub(crate) const SEGMENT_BYTES: u64 = 1 << 20;
/// The size of a ConsumeQueue file.
pub(crate) const QUEUE_FILE_BYTES: u64 = 20_000;
/// The size of a replica's disk, and that size in a gray failure run, which sends large messages.
const DISK_BYTES: u64 = 512 << 20;
const GRAY_DISK_BYTES: u64 = 8 << 30;
/// A replica that is alive answers within this.
const STATUS_TIMEOUT: Duration = Duration::from_millis(700);
/// How long one attempt to transfer the leadership may take.
const TRANSFER_TIMEOUT: Duration = Duration::from_secs(10);
/// How long a server may take to start.
const BOOT_LIMIT: Duration = Duration::from_secs(40);
/// How long a server may take to end after SIGTERM.
const STOP_LIMIT: Duration = Duration::from_secs(40);

/// How brokers replicate.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Setup {
    /// A Raft group.
    #[default]
    Group,
    /// A synchronous master and its slave; the run is their operator.
    Pair,
}

/// How a cluster is made.
#[derive(Debug, Clone, Default)]
pub(crate) struct Options {
    pub(crate) setup: Setup,
    /// Voters.
    pub(crate) nodes: usize,
    /// Where the programs are.
    pub(crate) programs: PathBuf,
    /// Settings of all brokers, `key=value`.
    pub(crate) settings: Vec<String>,
    /// The servers' wall clocks can be set.
    pub(crate) clocks: bool,
    /// Expired segments are deleted at any hour of the day.
    pub(crate) expiry: bool,
    /// The servers' system calls can be made to fail.
    pub(crate) fiu: bool,
    /// Each replica has a disk of its own.
    pub(crate) disks: bool,
    /// Each client host runs a gateway.
    pub(crate) gateways: bool,
    /// A gray failure run: replicas know each other by host names, which the suite's DNS server resolves.
    pub(crate) gray: bool,
    /// Brokers serve gRPC.
    pub(crate) grpc: bool,
    /// The group archives its log in a bucket, and the spare replica is a standby.
    pub(crate) recovery: bool,
    /// The group has a tier in the bucket, and deletes each local segment as soon as it is uploaded.
    pub(crate) tier: bool,
    /// The process of each voter also runs a replica of a second group.
    pub(crate) second_group: bool,
    /// What is wrong on purpose with the servers: the value of `QUORATE_KNOWN_BAD`.
    pub(crate) known_bad: Option<String>,
}

impl Options {
    pub(crate) fn has_bucket(&self) -> bool {
        self.recovery || self.tier
    }
}

/// A running cluster. Its addresses, stores and requests are those of one group; see [`Cluster::groups`]. Everything ends when the
/// last clone is dropped.
#[derive(Clone)]
pub(crate) struct Cluster {
    pub(crate) options: Options,
    pub(crate) folder: PathBuf,
    /// An index into `GROUPS`.
    group: u16,
    brokers: Arc<[Server]>,
    namesrvs: Arc<[Server]>,
    gateways: Arc<[Server]>,
    bucket: Arc<Server>,
    bucket_ports: Arc<BucketPorts>,
    /// One for each broker, if there are any.
    pub(crate) volumes: Arc<[Volume]>,
    pub(crate) net: Arc<Net>,
    pub(crate) placement: Placement,
    pub(crate) zone: Arc<dns::Zone>,
    /// Of a pair.
    pub(crate) roles: Arc<Roles>,
    client: Client,
}

/// The host of each replica, which is the one with its number until addresses are swapped. Clones share their state.
#[derive(Debug, Clone)]
pub(crate) struct Placement {
    voters: usize,
    shift: Arc<AtomicUsize>,
}

impl Placement {
    pub(crate) fn new(voters: usize) -> Self {
        Self { voters, shift: Arc::default() }
    }

    /// Assigns each voter the host of the next one.
    pub(crate) fn rotate(&self) {
        self.shift.fetch_add(1, Ordering::Relaxed);
    }

    /// Returns the host of a voter. Any other number stays as it is.
    pub(crate) fn host(&self, node: usize) -> HostId {
        if node < self.voters { (node + self.shift.load(Ordering::Relaxed)) % self.voters } else { node }
    }

    /// The inverse of [`Placement::host`].
    pub(crate) fn node(&self, host: HostId) -> usize {
        (0..self.voters).find(|node| self.host(*node) == host).unwrap_or(host)
    }
}

/// A server, whether it runs or not.
struct Server {
    name: String,
    host: HostId,
    log: PathBuf,
    process: Mutex<Option<Child>>,
}

impl Server {
    fn lock(&self) -> MutexGuard<'_, Option<Child>> {
        self.process.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Starts it, and waits until it says that it serves.
    async fn start(&self, command: &mut Command) -> Result<()> {
        ensure!(self.lock().is_none(), "{} is already running", self.name);
        let log = fs::OpenOptions::new().create(true).append(true).open(&self.log)?;
        let from = log.metadata()?.len();
        let child = command.stdin(Stdio::null()).stdout(log.try_clone()?).stderr(log).spawn()?;
        *self.lock() = Some(child);
        let deadline = Instant::now() + BOOT_LIMIT;
        loop {
            let printed = printed_since(&self.log, from);
            if printed.contains("boot success") {
                return Ok(());
            }
            if let Some(status) = self.ended() {
                bail!("{} exited during startup ({status}):\n{printed}", self.name);
            }
            ensure!(self.lock().is_some(), "{} was killed during startup", self.name);
            ensure!(
                Instant::now() < deadline,
                "{} did not start within {BOOT_LIMIT:?}:\n{printed}",
                self.name
            );
            sleep(Duration::from_millis(20)).await;
        }
    }

    fn kill(&self) {
        if let Some(mut child) = self.lock().take() {
            let _ = child.kill();
            let _ = child.wait();
        }
    }

    fn signal(&self, signal: Signal) -> Result<()> {
        let process = self.lock();
        let child = process.as_ref().with_context(|| format!("{} is not running", self.name))?;
        let pid = i32::try_from(child.id()).ok().and_then(Pid::from_raw).context("invalid process id")?;
        Ok(kill_process(pid, signal)?)
    }

    async fn terminate(&self) -> Result<ExitStatus> {
        self.signal(Signal::TERM)?;
        let deadline = Instant::now() + STOP_LIMIT;
        loop {
            if let Some(status) = self.ended() {
                return Ok(status);
            }
            ensure!(self.lock().is_some(), "{} was killed during shutdown", self.name);
            if Instant::now() >= deadline {
                self.kill();
                bail!("{} did not exit within {STOP_LIMIT:?} of SIGTERM", self.name);
            }
            sleep(Duration::from_millis(20)).await;
        }
    }

    /// Returns how it ended, once, if it did by itself.
    fn ended(&self) -> Option<ExitStatus> {
        let mut process = self.lock();
        let status = process.as_mut()?.try_wait().ok()??;
        *process = None;
        Some(status)
    }

    fn pid(&self) -> Option<u32> {
        self.lock().as_ref().map(Child::id)
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        self.kill();
    }
}

/// The hosts of a run.
pub(crate) struct Hosts {
    pub(crate) nodes: usize,
}

impl Hosts {
    /// The replicas' hosts, the spare one's last.
    pub(crate) fn brokers(&self) -> std::ops::Range<HostId> {
        0..self.nodes + 1
    }

    pub(crate) fn namesrvs(&self) -> std::ops::Range<HostId> {
        self.nodes + 1..self.nodes + 1 + NAMESRVS
    }

    /// Where our own clients run.
    pub(crate) fn rust(&self) -> HostId {
        self.nodes + 1 + NAMESRVS
    }

    /// Where the stock clients run.
    pub(crate) fn java(&self) -> HostId {
        self.rust() + 1
    }

    /// From where the run looks at the cluster. Faults spare it.
    pub(crate) fn observer(&self) -> HostId {
        self.rust() + 2
    }

    /// Where the S3 server runs.
    pub(crate) fn bucket(&self) -> HostId {
        self.rust() + 3
    }

    fn names(&self) -> Vec<String> {
        let brokers = self.brokers().map(|id| format!("n{id}"));
        let namesrvs = (0..NAMESRVS).map(|id| format!("s{id}"));
        brokers.chain(namesrvs).chain(["c0", "c1", "o", "b0"].map(String::from)).collect()
    }
}

impl Cluster {
    /// Makes hosts, disks and name servers, and moves this thread to the observer's host. Brokers are started later.
    pub(crate) fn prepare(folder: &Path, options: Options, seed: u64) -> Result<Self> {
        let hosts = Hosts { nodes: options.nodes };
        if options.has_bucket() {
            ensure!(Command::new(SEAWEEDFS).arg("install").status()?.success(), "cannot install SeaweedFS");
        }
        disk::isolate_mounts()?;
        if options.gray {
            disk::use_resolver(net::address(hosts.observer()), folder)?;
        }
        let net = Net::make(&hosts.names(), seed)?;
        fs::create_dir_all(folder.join("logs"))?;
        let server = |name: String, host| Server {
            log: folder.join("logs").join(format!("{name}.log")),
            name,
            host,
            process: Mutex::new(None),
        };
        let mut volumes = Vec::new();
        if options.disks {
            for host in hosts.brokers() {
                let (image, store) = (folder.join(format!("n{host}.img")), folder.join(format!("n{host}")));
                volumes.push(Volume::make(
                    image,
                    store,
                    if options.gray { GRAY_DISK_BYTES } else { DISK_BYTES },
                )?);
            }
        }
        let client_hosts = [hosts.rust(), hosts.java()].into_iter().filter(|_| options.gateways);
        Ok(Self {
            gateways: client_hosts.enumerate().map(|(id, host)| server(format!("g{id}"), host)).collect(),
            brokers: hosts.brokers().map(|host| server(format!("n{host}"), host)).collect(),
            namesrvs: hosts.namesrvs().enumerate().map(|(id, host)| server(format!("s{id}"), host)).collect(),
            bucket: server("b0".to_owned(), hosts.bucket()).into(),
            bucket_ports: BucketPorts::claim()?.into(),
            group: 0,
            placement: Placement::new(options.nodes),
            zone: Arc::default(),
            options,
            folder: folder.to_owned(),
            volumes: volumes.into(),
            net: net.into(),
            roles: Arc::default(),
            client: Client::new(ClientConfig { connect_timeout: STATUS_TIMEOUT, ..ClientConfig::default() }),
        })
    }

    /// Returns a view of the same processes for each of their groups.
    pub(crate) fn groups(&self) -> impl Iterator<Item = Self> {
        (0..=u16::from(self.options.second_group)).map(|group| Self { group, ..self.clone() })
    }

    pub(crate) fn name(&self) -> &'static str {
        GROUPS[usize::from(self.group)]
    }

    fn port(&self, of_first_group: u16) -> u16 {
        of_first_group + self.group * GROUP_PORT_STEP
    }

    pub(crate) fn hosts(&self) -> Hosts {
        Hosts { nodes: self.options.nodes }
    }

    /// Replicas, the spare one included.
    pub(crate) fn brokers(&self) -> usize {
        self.brokers.len()
    }

    /// Returns the present address of a replica.
    pub(crate) fn ip(&self, node: usize) -> Ipv4Addr {
        net::address(self.placement.host(node))
    }

    /// Starts the DNS server on the observer's host. It ends with the runtime.
    pub(crate) async fn start_dns(&self) -> Result<()> {
        let socket = tokio::net::UdpSocket::bind((net::address(self.hosts().observer()), 53)).await?;
        self.publish_addresses();
        let zone = Arc::clone(&self.zone);
        tokio::spawn(async move { zone.serve(socket).await });
        Ok(())
    }

    /// Makes DNS return the present addresses of the replicas.
    pub(crate) fn publish_addresses(&self) {
        self.zone.set(Some((0..self.brokers()).map(|node| self.ip(node)).collect()));
    }

    pub(crate) fn broker_address(&self, node: usize) -> String {
        SocketAddr::from((self.ip(node), self.port(BROKER_PORT))).to_string()
    }

    pub(crate) fn grpc_address(&self, node: usize) -> String {
        SocketAddr::from((self.ip(node), self.port(GRPC_PORT))).to_string()
    }

    pub(crate) fn raft_address(&self, node: usize) -> String {
        let host = if self.options.gray { dns::name(node) } else { self.ip(node).to_string() };
        format!("{host}:{}", self.port(RAFT_PORT))
    }

    pub(crate) fn namesrv_address(&self, namesrv: usize) -> String {
        let host = self.namesrvs[namesrv].host;
        SocketAddr::from((net::address(host), NAMESRV_PORT)).to_string()
    }

    /// Returns `-n` of clients and brokers.
    pub(crate) fn namesrv_addresses(&self) -> String {
        (0..NAMESRVS).map(|id| self.namesrv_address(id)).collect::<Vec<_>>().join(";")
    }

    /// Where a replica keeps its data.
    pub(crate) fn store(&self, node: usize) -> PathBuf {
        self.folder.join(format!("n{node}")).join(if self.group == 0 { "store" } else { self.name() })
    }

    pub(crate) fn broker_log(&self, node: usize) -> &Path {
        &self.brokers[node].log
    }

    fn servers(&self) -> impl Iterator<Item = &Server> {
        self.brokers.iter().chain(&*self.namesrvs).chain(&*self.gateways)
    }

    pub(crate) fn logs(&self) -> impl Iterator<Item = (&str, &Path)> {
        self.servers().map(|server| (server.name.as_str(), server.log.as_path()))
    }

    /// Returns the name and the pid of each running broker, name server and gateway.
    pub(crate) fn processes(&self) -> impl Iterator<Item = (&str, u32)> {
        self.servers().filter_map(|server| Some((server.name.as_str(), server.pid()?)))
    }

    pub(crate) async fn start_namesrv(&self, namesrv: usize) -> Result<()> {
        let server = &self.namesrvs[namesrv];
        let home = self.folder.join(&server.name);
        fs::create_dir_all(&home)?;
        let host = net::address(server.host);
        let mut command = self.net.command(server.host, self.options.programs.join("mqnamesrv"));
        command.env("HOME", home).args([format!("bindAddress={host}"), format!("listenPort={NAMESRV_PORT}")]);
        command.args(security::namesrv_settings());
        self.sabotage(&mut command);
        server.start(&mut command).await
    }

    pub(crate) async fn start_bucket(&self) -> Result<()> {
        let mut command = self.net.command(self.bucket.host, SEAWEEDFS);
        command.arg(self.folder.join(&self.bucket.name));
        self.bucket
            .start(
                command
                    .args([net::address(self.bucket.host).to_string(), self.bucket_ports.first.to_string()]),
            )
            .await
    }

    fn bucket_endpoint(&self) -> String {
        format!("http://{}:{}", net::address(self.bucket.host), self.bucket_ports.first)
    }

    fn bucket_variables(&self) -> [(&'static str, String); 3] {
        [
            ("AWS_ENDPOINT_URL", self.bucket_endpoint()),
            ("AWS_ACCESS_KEY_ID", BUCKET_KEYS.0.to_owned()),
            ("AWS_SECRET_ACCESS_KEY", BUCKET_KEYS.1.to_owned()),
        ]
    }

    fn tier_settings(&self) -> [String; 9] {
        [
            "tieredStorageLevel=NOT_IN_DISK".to_owned(),
            format!("objectStoreBucket={BUCKET}/{TIER_PREFIX}"),
            format!("objectStoreEndpoint={}", self.bucket_endpoint()),
            format!("objectStoreAccessKey={}", BUCKET_KEYS.0),
            format!("objectStoreSecretKey={}", BUCKET_KEYS.1),
            // So that every read reaches the bucket.
            "tieredStoreCacheBytes=1".to_owned(),
            "fileReservedTime=0".to_owned(),
            "metricsExporterType=PROM".to_owned(),
            format!("metricsPromExporterPort={METRICS_PORT}"),
        ]
    }

    /// Sends an HTTP request from the observer's host. Returns the body of a successful response.
    async fn curl(&self, arguments: &[&str], body: Option<&[u8]>) -> Result<Vec<u8>> {
        let mut command = tokio::process::Command::from(self.net.command(self.hosts().observer(), "curl"));
        command.args(["--silent", "--show-error", "--fail", "--noproxy", "*", "--max-time", "5"]);
        command.args(arguments).args(body.map(|_| ["--data-binary", "@-"]).into_iter().flatten());
        let mut child =
            command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn()?;
        child.stdin.take().context("curl has no stdin pipe")?.write_all(body.unwrap_or_default()).await?;
        let output = child.wait_with_output().await?;
        ensure!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr).trim());
        Ok(output.stdout)
    }

    /// Sends a request to the bucket. `target` is a key or a query.
    pub(crate) async fn s3(&self, method: &str, target: &str, body: Option<&[u8]>) -> Result<Vec<u8>> {
        let url = format!("{}/{BUCKET}/{target}", self.bucket_endpoint());
        let user = format!("{}:{}", BUCKET_KEYS.0, BUCKET_KEYS.1);
        let signature = ["--aws-sigv4", "aws:amz:us-east-1:s3", "--user", &user];
        let request = ["--header", "x-amz-content-sha256: UNSIGNED-PAYLOAD", "--request", method, &url];
        self.curl(&[&signature[..], &request].concat(), body).await.with_context(|| format!("{method} {url}"))
    }

    /// Returns a replica's counter for one operation. Only a run with a tier exports metrics.
    pub(crate) async fn metric(&self, node: usize, name: &str, operation: &str) -> Result<u64> {
        let url = format!("http://{}:{METRICS_PORT}/metrics", self.ip(node));
        let text = String::from_utf8(self.curl(&[&url], None).await.with_context(|| format!("GET {url}"))?)?;
        let label = format!("operation=\"{operation}\"");
        let line = text
            .lines()
            .find(|line| line.starts_with(name) && line.contains(&label) && line.contains(self.name()));
        let value = line.and_then(|line| line.rsplit(' ').next()?.parse().ok());
        value.with_context(|| format!("n{node} exports no counter {name}{{{label}}}"))
    }

    /// Returns the position before which no voter has a segment on its disk.
    pub(crate) fn local_start(&self) -> u64 {
        // A wiped store has no directory.
        (0..self.options.nodes).filter_map(|node| identity::begin(&self.store(node)).ok()).min().unwrap_or(0)
    }

    /// Runs a command that must succeed on the observer's host, and returns its JSON output. Spaces separate the arguments.
    pub(crate) async fn mqadmin(&self, line: &str) -> Result<serde_json::Value> {
        let mut command = self.net.command(self.hosts().observer(), self.options.programs.join("mqadmin"));
        command.args(line.split(' ')).args(["-o", "json"]).env("NO_PROXY", "*");
        command.envs(self.bucket_variables()).envs(security::admin_variables());
        let output = tokio::process::Command::from(command).output().await?;
        ensure!(output.status.success(), "mqadmin {line}: {}", String::from_utf8_lossy(&output.stderr));
        Ok(serde_json::from_slice(&output.stdout)?)
    }

    /// Returns the settings of the store's files. They are small, so that faults meet their borders.
    pub(crate) fn layout(&self) -> [String; 4] {
        [
            format!("mappedFileSizeCommitLog={SEGMENT_BYTES}"),
            format!("mappedFileSizeConsumeQueue={QUEUE_FILE_BYTES}"),
            "maxHashSlotNum=1000".to_owned(),
            "maxIndexNum=4000".to_owned(),
        ]
    }

    /// Starts the gateways, if the run has any, and waits until they serve.
    pub(crate) async fn start_gateways(&self) -> Result<()> {
        for server in &*self.gateways {
            let mut command = self.net.command(server.host, self.options.programs.join("quorate"));
            command.env("HOME", self.folder.join(&server.name));
            command.args(["gateway", "-n", &self.namesrv_addresses(), "--listen", GATEWAY_ADDRESS]);
            command.envs(security::admin_variables());
            server.start(&mut command).await?;
        }
        Ok(())
    }

    pub(crate) fn gateways_are_running(&self) -> bool {
        !self.gateways.is_empty() && self.gateways.iter().all(|server| server.pid().is_some())
    }

    pub(crate) fn kill_gateways(&self) {
        self.gateways.iter().for_each(Server::kill);
    }

    /// Returns the name and exit status of a gateway that exited by itself, once.
    pub(crate) fn gateway_ended(&self) -> Option<(&str, ExitStatus)> {
        self.gateways.iter().find_map(|server| Some((server.name.as_str(), server.ended()?)))
    }

    /// Starts a replica, and waits until it serves.
    pub(crate) async fn start_broker(&self, node: usize) -> Result<()> {
        // Not for the programs in front of it, which would take the process's place with libfiu.
        let mut command = self.net.command(self.placement.host(node), "env");
        let mut libraries = Vec::new();
        if self.options.clocks {
            libraries.push(FAKETIME);
            command.arg(format!("FAKETIME_TIMESTAMP_FILE={}", self.clock_file(node).display()));
            command.args(["FAKETIME_DONT_FAKE_MONOTONIC=1", "FAKETIME_CACHE_DURATION=1"]);
        }
        if self.options.expiry {
            // A clock jump does not change the times of existing files.
            command.arg("NO_FAKE_STAT=1");
        }
        if self.options.fiu {
            libraries.extend(FIU);
            command.arg(format!("FIU_CTRL_FIFO={}", self.fiu_control().display()));
        }
        if !libraries.is_empty() {
            command.arg(format!("LD_PRELOAD={}", libraries.join(":")));
        }
        command.arg(self.options.programs.join("mqbroker"));
        self.sabotage(&mut command);
        if self.options.second_group && node < self.options.nodes {
            for group in self.groups() {
                let file = self.folder.join(format!("n{node}-{}.conf", group.name()));
                fs::write(&file, group.replica_settings(node).join("\n"))?;
                command.arg("-c").arg(file);
            }
        } else {
            command.args(self.replica_settings(node));
        }
        let host = self.ip(node);
        command
            .args(["-n", &self.namesrv_addresses()])
            .args([format!("brokerIP1={host}"), format!("bindAddress={host}")])
            .args(self.layout())
            .args([
                // Long responses, for reading everything back.
                "maxTransferCountOnMessageInMemory=1000",
                "maxTransferCountOnMessageInDisk=1000",
                "maxTransferBytesOnMessageInMemory=1048576",
                "maxTransferBytesOnMessageInDisk=1048576",
                "diskMaxUsedSpaceRatio=95",
                // The highest values that a broker applies.
                "diskSpaceCleanForciblyRatio=85",
                "diskSpaceWarningLevelRatio=90",
                "cleanResourceInterval=200",
                // So that a broker that is cut off from name servers for a while misses them.
                "registerNameServerPeriod=10000",
                // Senders that go on as long as a replica serves them would hold up each stop.
                "raftLeaveWaitMs=1500",
                // Transactions that nobody ends are asked for at once, and never given up.
                "transactionTimeOut=1000",
                "transactionCheckInterval=1000",
                "transactionCheckMax=1000000",
            ])
            .args(security::broker_settings())
            .args(&self.options.settings);
        if self.options.recovery {
            command.envs(self.bucket_variables()).env("NO_PROXY", "*");
            command.args([format!("archiveUrl={ARCHIVE_URL}"), "archiveIntervalMs=500".to_owned()]);
        }
        if self.options.tier {
            command.args(self.tier_settings()).env("NO_PROXY", "*");
        }
        if self.options.expiry || self.options.tier {
            let hours: Vec<_> = (0..24).map(|hour| format!("{hour:02}")).collect();
            command.arg(format!("deleteWhen={}", hours.join(";")));
        }
        self.brokers[node].start(&mut command).await
    }

    /// Returns the settings that differ between the groups of a process.
    fn replica_settings(&self, node: usize) -> Vec<String> {
        let mut settings = self.part(node);
        settings.extend([
            format!("brokerName={}", self.name()),
            format!("listenPort={}", self.port(BROKER_PORT)),
            format!("storePathRootDir={}", self.store(node).display()),
        ]);
        settings.extend(self.options.grpc.then(|| format!("grpcServerPort={}", self.port(GRPC_PORT))));
        settings
    }

    /// Returns the settings that say what a broker is to the others.
    fn part(&self, node: usize) -> Vec<String> {
        let role = if self.roles.master() == node { "SYNC_MASTER" } else { "SLAVE" };
        match self.options.setup {
            Setup::Group => {
                let peers = (0..self.options.nodes.max(node + 1))
                    .map(|peer| format!("n{peer}-{}", self.raft_address(peer)));
                vec![
                    "enableDLegerCommitLog=true".to_owned(),
                    format!("dLegerGroup={}", self.name()),
                    format!("dLegerPeers={}", peers.collect::<Vec<_>>().join(";")),
                    format!("dLegerSelfId=n{node}"),
                ]
            }
            Setup::Pair => vec![
                format!("brokerRole={role}"),
                format!("brokerId={}", u8::from(role == "SLAVE")),
                // Below the patience of the clients, so that they learn it.
                "slaveTimeout=1000".to_owned(),
                "syncFlushTimeout=1000".to_owned(),
                "haSendHeartbeatInterval=500".to_owned(),
                "haHousekeepingInterval=5000".to_owned(),
            ],
        }
    }

    fn sabotage(&self, command: &mut Command) {
        if let Some(what) = &self.options.known_bad {
            command.env("QUORATE_KNOWN_BAD", what);
        }
    }

    /// Sets a replica's wall clock, as libfaketime is told: `+3600`, or `+0 x1.5`.
    pub(crate) fn set_clock(&self, node: usize, to: &str) -> Result<()> {
        // A rate holds until another one is named.
        let rate = if to.contains('x') { "" } else { " x1" };
        Ok(fs::write(self.clock_file(node), format!("{to}{rate}"))?)
    }

    /// Where processes listen for what is to fail: a prefix of file names.
    pub(crate) fn fiu_control(&self) -> PathBuf {
        self.folder.join("fiu")
    }

    fn clock_file(&self, node: usize) -> PathBuf {
        self.folder.join(format!("n{node}.clock"))
    }

    pub(crate) fn is_running(&self, node: usize) -> bool {
        self.brokers[node].pid().is_some()
    }

    pub(crate) fn pid(&self, node: usize) -> Option<u32> {
        self.brokers[node].pid()
    }

    /// Kills a replica as a crash does.
    pub(crate) fn kill_broker(&self, node: usize) {
        self.brokers[node].kill();
    }

    pub(crate) fn namesrv_is_running(&self, namesrv: usize) -> bool {
        self.namesrvs[namesrv].pid().is_some()
    }

    pub(crate) fn kill_namesrv(&self, namesrv: usize) {
        self.namesrvs[namesrv].kill();
    }

    /// Stops a replica with SIGTERM.
    pub(crate) async fn terminate_broker(&self, node: usize) -> Result<ExitStatus> {
        self.brokers[node].terminate().await
    }

    pub(crate) fn signal_broker(&self, node: usize, signal: Signal) -> Result<()> {
        self.brokers[node].signal(signal)
    }

    /// Returns how a replica ended, once, if it did by itself.
    pub(crate) fn broker_ended(&self, node: usize) -> Option<ExitStatus> {
        self.brokers[node].ended()
    }

    pub(crate) fn namesrv_ended(&self, namesrv: usize) -> Option<ExitStatus> {
        self.namesrvs[namesrv].ended()
    }

    /// Asks a replica about the group; `None` if it does not answer.
    pub(crate) async fn status(&self, node: usize) -> Option<RaftStatus> {
        let answer = self.ask_soon(node, remoting::Command::request(RequestCode::GetRaftStatus)).await?;
        json::from_slice(&answer.body.to_bytes()).ok()
    }

    /// Returns the cause for which a replica reports that it is unfit to lead.
    pub(crate) async fn unfit(&self, node: usize) -> Option<String> {
        let answer = self.ask_soon(node, remoting::Command::request(RequestCode::GetRaftStatus)).await?;
        let status: serde_json::Value = json::from_slice(&answer.body.to_bytes()).ok()?;
        status["unfit"].as_str().filter(|cause| !cause.is_empty()).map(str::to_owned)
    }

    /// Asks a broker something that one that is well answers at once.
    pub(crate) async fn ask_soon(
        &self,
        node: usize,
        request: remoting::Command,
    ) -> Option<remoting::Command> {
        let answer =
            self.client.call(&self.broker_address(node), signed(request), STATUS_TIMEOUT).await.ok()?;
        (answer.code == 0).then_some(answer)
    }

    /// Asks all replicas that run, at once.
    pub(crate) async fn statuses(&self) -> Vec<(usize, RaftStatus)> {
        let asked = (0..self.brokers.len()).filter(|node| self.is_running(*node));
        let asked = asked.map(async |node| self.status(node).await.map(|status| (node, status)));
        futures_util::future::join_all(asked).await.into_iter().flatten().collect()
    }

    /// Returns the replica that leads in the newest term, if one says so; of a pair, the master.
    pub(crate) async fn leader_now(&self) -> Option<usize> {
        if self.options.setup == Setup::Pair {
            return Some(self.roles.master());
        }
        let leading = self.statuses().await.into_iter().filter(|(_, status)| status.state == "LEADER");
        leading.max_by_key(|(_, status)| status.term).map(|(node, _)| node)
    }

    /// Waits until a replica leads.
    pub(crate) async fn leader(&self, within: Duration) -> Result<usize> {
        poll("a leader", within, async || self.leader_now().await).await
    }

    /// Waits until all replicas that run and are members follow one leader.
    pub(crate) async fn healthy(&self, within: Duration) -> Result<usize> {
        if self.options.setup == Setup::Pair {
            return self.in_step(within).await;
        }
        poll("all replicas to follow one leader", within, async || {
            let statuses = self.statuses().await;
            let running = (0..self.brokers.len()).filter(|node| self.is_running(*node)).count();
            let (leader, leading) = statuses.iter().find(|(_, status)| status.state == "LEADER")?;
            let voters = leading.members.iter().filter(|member| member.voter).count();
            let follows = |status: &RaftStatus| {
                status.leader_id == Some(leading.id)
                    && status.term == leading.term
                    && matches!(status.state.as_str(), "LEADER" | "FOLLOWER")
            };
            let following = statuses.iter().filter(|(_, status)| follows(status)).count();
            (running >= voters && following >= voters).then_some(*leader)
        })
        .await
    }

    /// Asks the leader for an operation on the group; asks again while leadership moves.
    pub(crate) async fn operate(&self, request: remoting::Command, within: Duration) -> Result<()> {
        let deadline = Instant::now() + within;
        loop {
            let leader = self.leader(deadline.saturating_duration_since(Instant::now())).await?;
            let left = deadline.saturating_duration_since(Instant::now());
            match self.client.call(&self.broker_address(leader), signed(request.clone()), left).await {
                Ok(answer) if answer.code == 0 => return Ok(()),
                Ok(answer) if answer.code == 14 && Instant::now() < deadline => {
                    sleep(Duration::from_millis(50)).await;
                }
                Ok(answer) => bail!("code {}: {}", answer.code, answer.remark.unwrap_or_default()),
                Err(error) => return Err(error.into()),
            }
        }
    }

    /// Transfers the leadership until a replica has it.
    pub(crate) async fn make_leader(&self, node: usize, within: Duration) -> Result<()> {
        let request = remoting::Command::request(RequestCode::RaftTransferLeader)
            .with_field("peerId", node.to_string());
        poll(&format!("n{node} to become leader"), within, async || {
            if self.leader_now().await? == node {
                return Some(());
            }
            // The next round shows the result.
            let _ = self.operate(request.clone(), TRANSFER_TIMEOUT).await;
            None
        })
        .await
    }

    /// Asks one server something.
    pub(crate) async fn ask(
        &self,
        address: &str,
        request: remoting::Command,
        within: Duration,
    ) -> Result<remoting::Command> {
        let answer = self.client.call(address, signed(request), within).await?;
        ensure!(answer.code == 0, "code {}: {}", answer.code, answer.remark.unwrap_or_default());
        Ok(answer)
    }
}

/// libfaketime, where Debian has it.
pub(crate) const FAKETIME: &str = "/usr/lib/x86_64-linux-gnu/faketime/libfaketimeMT.so.1";

/// libfiu's libraries to be loaded in front, where Debian has them: the one that listens, and the one that fails.
pub(crate) const FIU: [&str; 2] = ["/usr/lib/fiu/fiu_run_preload.so", "/usr/lib/fiu/fiu_posix_preload.so"];

/// Waits until there is something.
pub(crate) async fn poll<T>(
    what: &str,
    within: Duration,
    mut look: impl AsyncFnMut() -> Option<T>,
) -> Result<T> {
    let found = async {
        loop {
            if let Some(found) = look().await {
                return found;
            }
            sleep(Duration::from_millis(50)).await;
        }
    };
    timeout(within, found).await.with_context(|| format!("timed out after {within:?} waiting for {what}"))
}

/// Formats replica numbers for a report: `n0, n2`.
pub(crate) fn names<'a>(nodes: impl IntoIterator<Item = &'a usize>) -> String {
    nodes.into_iter().map(|node| format!("n{node}")).collect::<Vec<_>>().join(", ")
}

/// Formats an optional value for a report.
pub(crate) fn or_none(value: Option<impl ToString>) -> String {
    value.map_or_else(|| "none".to_owned(), |value| value.to_string())
}

/// Returns what was added to a log since it had so many bytes.
pub(crate) fn printed_since(log: &Path, from: u64) -> String {
    let bytes = fs::read(log).unwrap_or_default();
    let from = usize::try_from(from).unwrap_or(usize::MAX).min(bytes.len());
    String::from_utf8_lossy(&bytes[from..]).into_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_swap_moves_only_the_voters() {
        let placement = Placement::new(3);
        placement.clone().rotate();
        assert_eq!([0, 1, 2, 3].map(|node| placement.host(node)), [1, 2, 0, 3]);
        assert_eq!([1, 2, 0, 3].map(|host| placement.node(host)), [0, 1, 2, 3]);
    }
}
