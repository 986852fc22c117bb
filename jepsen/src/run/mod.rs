//! One run: a cluster, workloads, a plan of faults, and what came of it.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::sync::atomic::AtomicBool;
use std::sync::{Arc, Mutex, PoisonError};
use std::thread::JoinHandle;
use std::time::Duration;

use anyhow::{Context as _, Result};
use quorate::model::{Group, Topic};
use quorate::remoting::body::{MessageRequestMode, SetMessageRequestModeRequestBody};
use quorate::remoting::{Command, RequestCode};
use serde::{Deserialize, Serialize};
use tokio::sync::watch;

use crate::checker::sent::Drained;
use crate::checker::{self, Findings, progress, routes};
use crate::client;
use crate::cluster::{self, Cluster, NAMESRVS, Options, Setup, poll};
use crate::history::{Histories, Kind as OpKind, Op, Stored, Value, Workload};
use crate::nemesis::{HEALTH_LIMIT, Nemesis, Window};
use crate::plan::{self, Fault, Kind};
use crate::quotas::Quotas;
use crate::recovery::{self, Recovery};
use crate::report::{self, Picture};
use crate::resources::Sampler;
use crate::second_group::SecondGroup;
use crate::stalls::{self, Stalls};
use crate::sys;
use crate::tier::Tier;
use crate::workload::{
    Context, Servers, grpc, join, liveness, log, on_host, queue, register, routes as route_watch,
};

/// How often the observer asks each replica.
const SAMPLE_PACE: Duration = Duration::from_millis(50);
/// By this factor the observer and all clients but `liveness` are slower in a gray failure run, to leave the CPU idle.
const GRAY_SLOWDOWN: u32 = 8;
/// Time without faults before and after the plan.
const QUIET: Duration = Duration::from_secs(4);
/// Changes of the leader in ten minutes of light loss.
const LIGHT_LOSS_CHANGES_MAX: usize = 1;
/// How long a write is tried when all is well again, and how long one try may take.
const LAST_WRITE_LIMIT: Duration = Duration::from_secs(30);
const LAST_WRITE_PATIENCE: Duration = Duration::from_secs(5);
/// How long name servers may take to name the leader when all is well again: brokers register every 10 s, and as soon as they can.
const ROUTES_LIMIT: Duration = Duration::from_secs(15);
/// How long push consumers may take to get everything when all is well again.
const DELIVERY_LIMIT: Duration = Duration::from_secs(180);

/// What a run is made of.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) struct Spec {
    pub(crate) name: String,
    pub(crate) seed: u64,
    #[serde(default)]
    pub(crate) setup: Setup,
    /// See `security`.
    #[serde(default)]
    pub(crate) secure: bool,
    pub(crate) nodes: usize,
    /// How long faults are begun.
    pub(crate) length_ms: u64,
    pub(crate) workloads: Vec<Workload>,
    pub(crate) kinds: Vec<Kind>,
    /// Milliseconds between two sends of one sender.
    pub(crate) pace_ms: u64,
    /// The most messages in a request of the `log` workload.
    #[serde(default = "one")]
    pub(crate) batch: u32,
    /// Multiplies the pauses of all clients.
    #[serde(default = "one")]
    pub(crate) slowdown: u32,
    /// A build of the servers with a mistake, and which one.
    pub(crate) known_bad: Option<String>,
    /// Settings of all brokers, `key=value`.
    pub(crate) settings: Vec<String>,
    /// The bucket holds a tier but no archive, and the group has no standby.
    #[serde(default)]
    pub(crate) tier_only: bool,
    /// The run also has gateways, quotas and a second group.
    #[serde(default)]
    pub(crate) combined: bool,
}

fn one() -> u32 {
    1
}

impl Spec {
    pub(crate) fn has_tier(&self) -> bool {
        self.kinds.iter().any(|kind| kind.needs_tier())
    }

    /// Whether the run injects gray failures and checks liveness.
    pub(crate) fn is_gray(&self) -> bool {
        self.workloads.contains(&Workload::Liveness)
    }

    fn slowdown(&self) -> u32 {
        if self.is_gray() { GRAY_SLOWDOWN } else { self.slowdown }
    }

    /// Returns what Java clients do in this run.
    fn parts(&self) -> impl Iterator<Item = queue::Part> {
        queue::PARTS.into_iter().filter(|part| self.workloads.contains(&part.workload))
    }

    fn grpc_parts(&self) -> impl Iterator<Item = grpc::Part> {
        grpc::PARTS.into_iter().filter(|part| self.workloads.contains(&part.workload))
    }

    /// Returns the workloads whose topics are read at the end, with those topics.
    fn topics(&self) -> impl Iterator<Item = (Workload, &'static str)> {
        let java = self.parts().map(|part| (part.workload, part.topic));
        java.chain(self.grpc_parts().map(|part| (part.workload, part.topic)))
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Verdict {
    Pass,
    /// Something was wrong.
    Fail,
    /// Nothing was wrong, but not everything was tried that should have been.
    Unknown,
}

impl Verdict {
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Pass => "pass",
            Self::Fail => "fail",
            Self::Unknown => "unknown",
        }
    }
}

/// What came of a run.
#[derive(Debug, Clone, Serialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) struct Outcome {
    pub(crate) name: String,
    pub(crate) verdict: Verdict,
    pub(crate) spec: Spec,
    pub(crate) folder: String,
    /// What was run: its commit.
    pub(crate) program: String,
    pub(crate) findings: Findings,
    pub(crate) not_covered: Vec<String>,
    pub(crate) counts: BTreeMap<&'static str, serde_json::Value>,
    pub(crate) windows: Vec<Window>,
    pub(crate) recoveries: Vec<(Kind, f64)>,
    /// The `liveness` client's longest gap for each fault, in seconds.
    pub(crate) gaps: Vec<(Kind, f64)>,
    pub(crate) leader_changes: usize,
    /// Longest time in seconds in which nobody was acknowledged although a majority was well.
    pub(crate) longest_stall: f64,
    pub(crate) acknowledged: usize,
    /// The sends among the acknowledged operations.
    pub(crate) messages: usize,
    /// The faults that took effect.
    pub(crate) faults: usize,
    pub(crate) seconds: f64,
}

/// Programs and libraries that runs use.
#[derive(Debug, Clone)]
pub(crate) struct Tools {
    /// Where `mqbroker` and `mqnamesrv` are.
    pub(crate) programs: PathBuf,
    /// Class path of the Java worker.
    pub(crate) java: Option<String>,
    /// The second opinion on registers.
    pub(crate) porcupine: PathBuf,
    /// The commit of the programs.
    pub(crate) commit: String,
}

/// Runs; everything goes into `folder`.
pub(crate) fn run(spec: &Spec, plan: Option<Vec<Fault>>, folder: &Path, tools: &Tools) -> Result<Outcome> {
    fs::create_dir_all(folder)?;
    let draw = if spec.is_gray() {
        plan::draw_gray
    } else if spec.has_tier() {
        plan::draw_tier
    } else {
        plan::draw
    };
    let plan = plan.unwrap_or_else(|| draw(&spec.kinds, spec.length_ms, spec.seed));
    fs::write(folder.join("spec.json"), serde_json::to_vec_pretty(spec)?)?;
    fs::write(folder.join("plan.json"), serde_json::to_vec_pretty(&plan)?)?;
    crate::security::set_enabled(spec.secure);
    // Namespaces belong to threads: this one and its children become the observer.
    std::thread::scope(|scope| {
        let run = scope.spawn(|| {
            let options = Options {
                setup: spec.setup,
                nodes: spec.nodes,
                programs: tools.programs.clone(),
                settings: spec.settings.clone(),
                clocks: plan.iter().any(|fault| fault.kind.needs_clocks()),
                expiry: plan.iter().any(|fault| fault.kind == Kind::RetentionClock),
                fiu: plan.iter().any(|fault| fault.kind == Kind::SyncError),
                disks: plan.iter().any(|fault| fault.kind.needs_disks()),
                gray: spec.is_gray(),
                second_group: spec.combined,
                gateways: spec.is_gray()
                    || spec.combined
                    || plan.iter().any(|fault| fault.kind == Kind::GatewayKill),
                grpc: spec.grpc_parts().next().is_some(),
                recovery: !spec.tier_only && plan.iter().any(|fault| fault.kind.needs_bucket()),
                tier: spec.has_tier(),
                known_bad: spec.known_bad.clone(),
            };
            let cluster = Cluster::prepare(folder, options, spec.seed)?;
            sys::enter_namespace(&cluster.net.namespace(cluster.hosts().observer()))?;
            let runtime =
                tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build()?;
            let done = runtime.block_on(carry_out(spec, &plan, folder, tools, cluster));
            runtime.shutdown_timeout(Duration::from_secs(5));
            done
        });
        run.join().map_err(|_| anyhow::anyhow!("the run panicked"))?
    })
    .inspect(|outcome| {
        if outcome.verdict != Verdict::Fail {
            remove_data(folder);
        }
    })
}

/// Removes what servers stored: histories, logs and results stay.
fn remove_data(folder: &Path) {
    for entry in fs::read_dir(folder).into_iter().flatten().flatten() {
        let name = entry.file_name().to_string_lossy().into_owned();
        let is_server = name.starts_with(['n', 's', 'g', 'b']) && name[1..].parse::<u32>().is_ok();
        if is_server {
            let _ = fs::remove_dir_all(entry.path());
        } else if name.ends_with(".clock") || name.ends_with(".img") || name.starts_with("fiu") {
            let _ = fs::remove_file(entry.path());
        }
    }
}

/// Clients in a thread of their own, on the host of clients.
pub(crate) struct Clients {
    thread: JoinHandle<Result<()>>,
    stop: watch::Sender<bool>,
    /// See [`liveness::run`].
    pulls_large: Arc<AtomicBool>,
}

impl Clients {
    pub(crate) fn start(
        spec: &Spec,
        namespace: String,
        histories: &Arc<Histories>,
        servers: &Arc<Servers>,
    ) -> Self {
        let (stop, stopping) = watch::channel(false);
        let context = Context {
            histories: Arc::clone(histories),
            servers: Arc::clone(servers),
            stop: stopping,
            slowdown: spec.slowdown(),
        };
        let pulls_large = Arc::new(AtomicBool::new(false));
        let (spec, large) = (spec.clone(), Arc::clone(&pulls_large));
        let thread = on_host(namespace, async move || run_clients(&spec, &context, &large).await);
        Self { thread, stop, pulls_large }
    }

    pub(crate) async fn stop(self) -> Result<()> {
        self.stop.send_replace(true);
        join(self.thread).await
    }
}

async fn run_clients(spec: &Spec, context: &Context, pulls_large: &Arc<AtomicBool>) {
    let local = tokio::task::LocalSet::new();
    for workload in &spec.workloads {
        match workload {
            Workload::Log => {
                for queue in 0..log::QUEUES {
                    let pace = Duration::from_millis(spec.pace_ms);
                    local.spawn_local(log::send(context.clone(), queue, pace, spec.batch));
                }
                for node in 0..spec.nodes {
                    local.spawn_local(log::read(context.clone(), node));
                }
            }
            Workload::Topics | Workload::Kv | Workload::Offsets => {
                let shared = Arc::new(register::Shared::default());
                for client in 0..register::CLIENTS {
                    let seed = spec.seed ^ (client << 8) ^ *workload as u64;
                    let run = register::run(context.clone(), *workload, Arc::clone(&shared), seed);
                    local.spawn_local(run);
                }
            }
            Workload::Routes => {
                for namesrv in 0..NAMESRVS {
                    local.spawn_local(route_watch::watch(context.clone(), namesrv));
                }
            }
            Workload::Liveness => {
                local.spawn_local(liveness::run(context.clone(), Arc::clone(pulls_large)));
            }
            // These run beyond the end of the faults, in `carry_out`.
            Workload::Queue
            | Workload::Transactions
            | Workload::Timers
            | Workload::Pop
            | Workload::Grpc
            | Workload::GrpcFifo
            | Workload::GrpcTransactions
            | Workload::Nemesis => {}
        }
    }
    local.await;
}

async fn carry_out(
    spec: &Spec,
    plan: &[Fault],
    folder: &Path,
    tools: &Tools,
    cluster: Cluster,
) -> Result<Outcome> {
    for node in 0..cluster.brokers() {
        cluster.set_clock(node, "+0")?;
    }
    if spec.is_gray() {
        cluster.start_dns().await?;
    }
    for namesrv in 0..NAMESRVS {
        cluster.start_namesrv(namesrv).await?;
    }
    if cluster.options.has_bucket() {
        cluster.start_bucket().await?;
    }
    let started = (0..spec.nodes).map(|node| cluster.start_broker(node));
    futures_util::future::try_join_all(started).await?;
    for group in cluster.groups() {
        group.healthy(HEALTH_LIMIT).await?;
        crate::security::create_user(&group).await?;
        make_topics(&group).await?;
    }
    if cluster.options.recovery {
        recovery::add_standby(&cluster).await?;
    }
    for request in spec.grpc_parts().flat_map(grpc::setup) {
        operate(&cluster, "the setup of a gRPC workload", &request).await?;
    }
    // A slave asks for its master's topics now and then.
    cluster.healthy(HEALTH_LIMIT).await?;
    cluster.start_gateways().await?;

    let histories = Arc::new(Histories::new());
    let servers = Arc::new(Servers::of(&cluster));
    let namespace = cluster.net.namespace(cluster.hosts().rust());
    let clients = Clients::start(spec, namespace.clone(), &histories, &servers);
    let second_group = cluster.groups().nth(1).map(|group| SecondGroup::start(group, spec));
    let (stop_java, java_stopping) = watch::channel(false);
    let (ended, ending) = watch::channel(false);
    let (drained, draining) = watch::channel(false);
    let (pause, paused) = watch::channel(cluster.options.tier);
    let context = Context {
        histories: Arc::clone(&histories),
        servers,
        stop: java_stopping,
        slowdown: spec.slowdown(),
    };
    let mut workers = tokio::task::JoinSet::new();
    if let Some(class_path) = &tools.java {
        let java = queue::Java {
            class_path: class_path.clone(),
            prefix: cluster.net.prefix(cluster.hosts().java()),
            namesrvs: context.servers.gateway.clone().unwrap_or_else(|| cluster.namesrv_addresses()),
            log: folder.join("logs/java.log"),
        };
        let pace = Duration::from_millis(spec.pace_ms * 2) * spec.slowdown;
        for part in spec.parts() {
            let (draining, pace) = match part.workload {
                Workload::Queue => (&draining, pace),
                _ => (&ending, pace * 2),
            };
            workers.spawn(queue::produce(context.clone(), java.clone(), part, pace, draining.clone()));
            for _ in 0..part.consumers.1 {
                let (paused, draining) = (paused.clone(), draining.clone());
                workers.spawn(queue::consume(context.clone(), java.clone(), part, paused, draining));
            }
        }
    }
    let grpc_clients = {
        let (context, ending, parts) = (context.clone(), ending.clone(), spec.grpc_parts().collect());
        let pace = Duration::from_millis(spec.pace_ms * 10) * spec.slowdown;
        on_host(namespace, async move || grpc::run(context, parts, pace, paused, ending).await)
    };
    let cluster = Arc::new(cluster);
    let samples = Arc::new(Mutex::new(Vec::new()));
    let observer = tokio::spawn(observe(
        Arc::clone(&cluster),
        Arc::clone(&histories),
        Arc::clone(&samples),
        SAMPLE_PACE * spec.slowdown(),
    ));

    tokio::time::sleep(QUIET).await;
    let mut tier =
        if cluster.options.tier { Some(Tier::start(&cluster, &histories, pause).await?) } else { None };
    let quotas = if spec.combined { Some(Quotas::impose(&cluster).await?) } else { None };
    let sampler = Sampler::start(&cluster, Arc::clone(&histories));
    let disk = stalls::Watch::start(folder, Arc::clone(&histories));
    let from = histories.now();
    let nemesis = Arc::new(Nemesis::new(
        Arc::clone(&cluster),
        Arc::clone(&histories),
        Arc::clone(&clients.pulls_large),
    ));
    nemesis.run(plan).await;
    nemesis.heal().await;
    if let Some(tier) = &mut tier {
        tier.pause().await;
    }
    // A master and its slave each apply retention alone.
    let quorum = if spec.setup == Setup::Pair { 1 } else { spec.nodes / 2 + 1 };
    let full_until = checker::sent::full_until(&nemesis.result().0, quorum);
    let mut findings = Findings::default();
    // What is broken already needs no patience.
    let limit = if nemesis.result().1.is_empty() { HEALTH_LIMIT } else { Duration::from_secs(20) };
    let healthy = tokio::select! {
        healthy = cluster.healthy(limit) => healthy,
        () = nemesis.leaderless() => Err(anyhow::anyhow!("all replicas respond, but they elect no leader")),
    };
    // Without a leader, nothing pending can complete and the final state is unknown.
    let has_leader = healthy.is_ok() || cluster.leader_now().await.is_some();
    if let Err(error) = &healthy {
        let anomaly = if has_leader { "does not recover" } else { "no leader" };
        findings.add(anomaly, format!("{error:#}; {}", nemesis.describe().await));
    }
    let (limit, tries, delivered_within) = match healthy {
        // Servers that are wrong on purpose lack what would be waited for.
        Ok(_) if spec.known_bad.is_some() => (Duration::from_secs(20), 20, Duration::from_secs(30)),
        Ok(_) => (limit, 20, DELIVERY_LIMIT),
        Err(_) => (Duration::from_secs(5), 1, Duration::from_secs(5)),
    };
    let last_writes =
        if healthy.is_ok() { write_through_each(&cluster, &histories).await } else { Vec::new() };
    tokio::time::sleep(QUIET).await;
    let waits_from = histories.now();
    let named = if healthy.is_ok() && spec.known_bad.is_none() {
        route_watch::all_name_the_leader(&cluster, &context.servers, ROUTES_LIMIT).await
    } else {
        Ok(())
    };
    let to = histories.now();
    let stalls = tokio::task::spawn_blocking(|| disk.stop()).await?.context("the host disk probe failed")?;
    progress::check_last(&last_writes, &stalls, &mut findings);
    if let Err(error) = named {
        let waited = (waits_from.as_secs_f64(), to.as_secs_f64());
        routes::check_last(&error, waited, &stalls, &mut findings);
    }
    clients.stop().await?;
    stop_java.send_replace(true);
    let resources = checker::growth::check(&sampler.stop().await?, spec.has_tier(), &mut findings);
    let mut counts = BTreeMap::from([("resources", serde_json::to_value(resources)?)]);
    let (mut not_covered, mut second_messages) = (Vec::new(), 0);
    if let Some(second_group) = second_group {
        let counted = second_group.check(&mut findings).await?;
        second_messages = counted.acknowledged;
        not_covered
            .extend((second_messages == 0).then(|| "the second group acknowledged no send".to_owned()));
        counts.insert("second-log", serde_json::to_value(counted)?);
    }
    if let Some(quotas) = quotas
        && healthy.is_ok()
        && let Err(error) = quotas.check(&cluster).await
    {
        findings.add("quota lost", format!("{error:#}"));
    }
    if has_leader
        && spec
            .workloads
            .iter()
            .any(|workload| matches!(workload, Workload::Transactions | Workload::GrpcTransactions))
    {
        for group in cluster.groups() {
            if let Err(error) = transactions_ended(&group, limit).await {
                findings.add("undecided", format!("{}: {error:#}", group.name()));
            }
        }
    }
    if let Some(tier) = &mut tier {
        tier.resume(healthy.is_ok(), &mut findings).await;
    }
    let clocks_hold = !plan.iter().any(|fault| fault.kind.needs_clocks());
    if has_leader && tools.java.is_some() {
        let judged = (clocks_hold, full_until);
        ended_deliveries(&cluster, spec, &histories, judged, tries, delivered_within).await;
    }
    ended.send_replace(true);
    join(grpc_clients).await?;
    let turns_from = histories.now();
    if healthy.is_ok()
        && let Err(error) = read_registers_again(&cluster, spec, &context, limit).await
    {
        findings.add("cannot be read", format!("{error:#}"));
    }
    let mut log_ends =
        if has_leader { settled_ends(&cluster, limit, &mut findings).await } else { Vec::new() };
    let mut replicas = Vec::new();
    let ends = match spec.setup {
        _ if !has_leader => Vec::new(),
        Setup::Group => ends(&histories.of(Workload::Log)),
        // What was acknowledged last may have been cut off.
        Setup::Pair => queue_ends(&cluster, (log::TOPIC, log::QUEUES), limit).await.unwrap_or_else(|error| {
            findings.add("cannot be read", format!("{error:#}"));
            Vec::new()
        }),
    };
    // Without the ends nobody can say what is missing.
    for node in (0..spec.nodes).filter(|_| !ends.is_empty()) {
        let address = cluster.broker_address(node);
        let stored = match &mut tier {
            Some(tier) => tier.read_all(node, &ends, (limit, tries), &mut findings).await,
            None => log::read_all(&address, log::TOPIC, &ends, tries).await.map_err(anyhow::Error::msg),
        };
        match stored {
            Ok(stored) => replicas.push((node, log::ids(stored))),
            Err(error) => findings.add("cannot be read", format!("{error:#}")),
        }
    }
    let mut drains = Drains { full_until, ..Drains::default() };
    for part in spec.topics().filter(|_| has_leader) {
        drains.read(&cluster, part, (limit, tries), &mut findings).await;
    }
    if !workers.is_empty() {
        wait_for_delivery(&histories, &drains.of(Workload::Queue).ids, delivered_within).await;
        drained.send_replace(true);
        while let Some(ended) = workers.join_next().await {
            if let Err(error) = ended? {
                not_covered.push(format!("a Java client failed: {error:#}"));
            }
        }
    }
    // The final reads add to the log, so all segments below the earlier ends may have moved to the tier.
    if has_leader && tier.is_some() {
        log_ends = settled_ends(&cluster, limit, &mut findings).await;
    }
    observer.abort();
    for node in 0..spec.nodes {
        if !has_leader {
            cluster.kill_broker(node);
        } else if cluster.is_running(node)
            && let Err(error) = cluster.terminate_broker(node).await
        {
            findings.add("does not stop", format!("{error:#}"));
        }
    }
    // With a tier, each replica deletes its segments at its own pace.
    let deletes_until = full_until.or(tier.as_ref().map(|_| histories.now()));
    if !has_leader {
        not_covered.push("the final state was not checked, because the group has no leader".into());
    }
    for (group, end) in cluster.groups().zip(log_ends) {
        findings.extend(group.name(), check_stores(&group, end, deletes_until));
    }

    // First, because a restore reuses terms.
    let leaders = printed_leaders(&cluster);
    if cluster.options.recovery && findings.0.is_empty() {
        let (servers, ops) = (&context.servers, histories.of(Workload::Log));
        let recovery = Recovery {
            cluster: &cluster,
            servers,
            ops,
            may_start_late: full_until.is_some(),
            seed: spec.seed,
        };
        counts.insert("recovery", serde_json::to_value(recovery.check(&mut findings).await)?);
    }
    check_panics(&cluster, &mut findings);

    let (windows, wrong) = nemesis.result();
    wrong.into_iter().for_each(|text| findings.add("wrong", text));
    if let Some(tier) = tier {
        let mut counted = tier.counts(&spec.workloads);
        let sends = progress::acknowledged(&latencies(&histories.of(Workload::Log)));
        counted.check_sends(&sends, (&windows, &stalls), &mut findings);
        not_covered.extend(counted.not_covered());
        counts.insert("tier", serde_json::to_value(counted)?);
    }
    let mut samples = std::mem::take(&mut *samples.lock().unwrap_or_else(PoisonError::into_inner));
    for node in 0..cluster.brokers() {
        routes::include_snapshots(&mut samples, node, &cluster::printed_since(cluster.broker_log(node), 0));
    }
    let checked = Checked {
        spec,
        tools,
        folder,
        plan,
        histories: &histories,
        cluster: &cluster,
        stalls,
        turns_from,
        has_leader,
        leaders,
        counts,
        second_messages,
    };
    checked.conclude(findings, not_covered, windows, samples, replicas, (&drains, clocks_hold), (from, to))
}

/// Everything that the checkers look at.
struct Checked<'a> {
    spec: &'a Spec,
    tools: &'a Tools,
    folder: &'a Path,
    plan: &'a [Fault],
    histories: &'a Histories,
    cluster: &'a Cluster,
    stalls: Stalls,
    /// When the faults were over and the run itself began to have the replicas lead in turn.
    turns_from: Duration,
    /// Whether the group had a leader at the end. Otherwise its final state was not read.
    has_leader: bool,
    /// Each term with a replica that reported to lead it.
    leaders: Vec<(u64, usize)>,
    /// What the checks before the conclusion have counted.
    counts: BTreeMap<&'static str, serde_json::Value>,
    /// The acknowledged sends of the second group's `log` workload.
    second_messages: usize,
}

impl Checked<'_> {
    #[expect(clippy::too_many_arguments, reason = "what a run has brought")]
    fn conclude(
        &self,
        mut findings: Findings,
        mut not_covered: Vec<String>,
        windows: Vec<Window>,
        samples: Vec<routes::Sample>,
        replicas: Vec<(usize, checker::log::Stored)>,
        (drains, clocks_hold): (&Drains, bool),
        (from, to): (Duration, Duration),
    ) -> Result<Outcome> {
        let spec = self.spec;
        let mut counts = self.counts.clone();
        let (mut acknowledged, mut messages) = (self.second_messages, self.second_messages);
        let (mut recoveries, mut longest_stall) = (Vec::new(), 0.0);
        let (mut sends, mut gaps) = (Vec::new(), Vec::new());
        for workload in &spec.workloads {
            let ops = self.histories.of(*workload);
            let done = ops.iter().filter(|op| op.kind == OpKind::Ok).count();
            acknowledged += done;
            let is_send = |op: &Op| matches!(op.f, "send" | "enqueue" | "transact");
            messages += ops.iter().filter(|op| op.kind == OpKind::Ok && is_send(op)).count();
            if done == 0 {
                not_covered.push(format!("workload {}: no operation was acknowledged", workload.name()));
            }
            let history = self.folder.join(format!("history-{}.edn", workload.name()));
            fs::write(&history, self.histories.edn(*workload))?;
            let counted = match workload {
                Workload::Log => {
                    sends = latencies(&ops);
                    let acked = progress::acknowledged(&sends);
                    let unwell = (&windows[..], &self.stalls);
                    longest_stall = progress::check(&acked, unwell, spec.nodes, from, to, &mut findings);
                    // Its producers are too slow to measure that in a gray failure run.
                    if !spec.is_gray() {
                        recoveries = progress::recovery_times(&acked, &windows);
                    }
                    if !self.has_leader {
                        continue;
                    }
                    let cuts = self.cuts(&windows);
                    let (cuts, full_until) = (cuts.as_ref(), drains.full_until);
                    let mut counted = checker::log::check(&ops, &replicas, cuts, full_until, &mut findings);
                    counted.consumed =
                        checker::consumer::check(&ops, (&replicas, spec.nodes), full_until, &mut findings);
                    serde_json::to_value(counted)?
                }
                Workload::Queue
                | Workload::Transactions
                | Workload::Timers
                | Workload::Pop
                | Workload::Grpc
                | Workload::GrpcFifo
                | Workload::GrpcTransactions => {
                    if !self.has_leader {
                        continue;
                    }
                    drains.check(*workload, &ops, clocks_hold, &mut findings)?
                }
                Workload::Liveness => {
                    let unwell = (&windows[..], &self.stalls);
                    gaps =
                        checker::liveness::check(&ops, unwell, spec.nodes, to.as_secs_f64(), &mut findings);
                    serde_json::json!({ "served": done })
                }
                Workload::Topics | Workload::Kv | Workload::Offsets => {
                    let counted = checker::register::check(&ops, &mut findings);
                    if counted.undecided > 0 {
                        not_covered.push(format!(
                            "workload {}: the linearizability check timed out for {} keys",
                            workload.name(),
                            counted.undecided
                        ));
                    }
                    self.ask_porcupine(*workload, &history, &mut findings, &mut not_covered)?;
                    serde_json::to_value(counted)?
                }
                Workload::Routes => serde_json::Value::Null,
                Workload::Nemesis => continue,
            };
            counts.insert(workload.name(), counted);
        }
        let ops = self.histories.of(Workload::Routes);
        let current = routes::without_stale(&samples, &windows);
        let routes = routes::check(&self.leaders, &current, self.turns_from, &ops, NAMESRVS, &mut findings);
        routes::check_delays(&routes, &windows, &self.stalls, &mut findings);
        let leader_changes = routes.leader_changes;
        if spec.kinds == [Kind::LightLoss] && leader_changes > LIGHT_LOSS_CHANGES_MAX {
            findings.add("flapping", format!("{leader_changes} leader changes under light packet loss"));
        }
        counts.insert("routes", serde_json::to_value(routes)?);
        if self.plan.is_empty() {
            not_covered.push("the plan contains no faults".into());
        }
        for kind in self.kinds() {
            let tried = windows.iter().filter(|window| window.fault.kind == kind).count();
            let effective =
                windows.iter().filter(|window| window.fault.kind == kind && window.ineffective.is_none());
            if effective.count() == 0 {
                let reason = windows
                    .iter()
                    .find(|window| window.fault.kind == kind)
                    .and_then(|window| window.ineffective.clone())
                    .unwrap_or_default();
                not_covered.push(format!("{}: none of {tried} attempts took effect: {reason}", kind.name()));
            }
        }
        let verdict = match (findings.0.is_empty(), not_covered.is_empty()) {
            (false, _) => Verdict::Fail,
            (true, false) => Verdict::Unknown,
            (true, true) => Verdict::Pass,
        };
        let outcome = Outcome {
            name: spec.name.clone(),
            verdict,
            spec: spec.clone(),
            folder: self.folder.display().to_string(),
            program: self.tools.commit.clone(),
            findings,
            not_covered,
            counts,
            messages,
            faults: windows.iter().filter(|window| window.ineffective.is_none()).count(),
            windows,
            recoveries,
            gaps,
            leader_changes,
            longest_stall,
            acknowledged,
            seconds: (to - from).as_secs_f64(),
        };
        // Other instances read this file, and it marks the run as complete.
        fs::write(self.folder.join("results.tmp"), serde_json::to_vec_pretty(&outcome)?)?;
        fs::rename(self.folder.join("results.tmp"), self.folder.join("results.json"))?;
        fs::write(self.folder.join("results.edn"), crate::edn::of(&serde_json::to_value(&outcome)?))?;
        let picture = Picture {
            title: format!("{}, seed {}: {}", spec.name, spec.seed, verdict.name()),
            length: to,
            nodes: spec.nodes,
            windows: outcome.windows.clone(),
            sends,
            samples,
        };
        report::write(self.folder, &outcome, &picture)?;
        Ok(outcome)
    }

    /// Returns what a pair may have lost.
    fn cuts(&self, windows: &[Window]) -> Option<checker::log::Cuts> {
        let power = windows.iter().filter(|window| {
            window.hit_leader && matches!(window.fault.kind, Kind::Power | Kind::IoError | Kind::SyncError)
        });
        (self.spec.setup == Setup::Pair).then(|| checker::log::Cuts {
            changes: self.cluster.roles.changes(),
            power: power.map(|window| Duration::from_secs_f64(window.stop)).collect(),
        })
    }

    /// Has porcupine judge the same history.
    fn ask_porcupine(
        &self,
        workload: Workload,
        history: &Path,
        findings: &mut Findings,
        not_covered: &mut Vec<String>,
    ) -> Result<()> {
        let picture = self.folder.join(format!("porcupine-{}.html", workload.name()));
        let output = std::process::Command::new(&self.tools.porcupine).arg(history).arg(picture).output()?;
        let (said, errors) =
            (String::from_utf8_lossy(&output.stdout), String::from_utf8_lossy(&output.stderr));
        match output.status.code() {
            Some(0) => {}
            Some(1) => findings.add("not linearizable, says porcupine", said.into_owned()),
            _ => not_covered.push(format!("Porcupine returned no verdict: {said}{errors}")),
        }
        Ok(())
    }

    fn kinds(&self) -> Vec<Kind> {
        let mut kinds: Vec<_> = self.plan.iter().map(|fault| fault.kind).collect();
        kinds.sort();
        kinds.dedup();
        // What was asked for and has no place in the plan was not tried either.
        kinds
            .extend(self.spec.kinds.iter().filter(|kind| !kinds.contains(kind)).copied().collect::<Vec<_>>());
        kinds
    }
}

/// Returns each term with a replica whose log says that it leads it.
fn printed_leaders(cluster: &Cluster) -> Vec<(u64, usize)> {
    let of = |node| {
        let text = cluster::printed_since(cluster.broker_log(node), 0);
        let own = text.lines().filter(|line| !cluster.options.second_group || line.contains(cluster.name()));
        Vec::from_iter(own.filter_map(leader_term).map(|term| (term, node)))
    };
    (0..cluster.brokers()).flat_map(of).collect()
}

/// Returns the end of each group's log once all its replicas have applied it.
async fn settled_ends(cluster: &Cluster, within: Duration, findings: &mut Findings) -> Vec<u64> {
    let mut ends = Vec::new();
    for group in cluster.groups() {
        ends.push(settled(&group, within).await.unwrap_or_else(|error| {
            findings.add("replicas do not settle", format!("{}: {error:#}", group.name()));
            0
        }));
    }
    ends
}

/// Checks the files of a group whose voters have stopped.
fn check_stores(group: &Cluster, end: u64, deletes_until: Option<Duration>) -> Findings {
    let stores: Vec<_> = (0..group.options.nodes).map(|node| (node, group.store(node))).collect();
    let mut findings = Findings::default();
    let compared = checker::identity::check(&stores, end, deletes_until, &mut findings);
    if let Err(error) = compared.and_then(|()| checker::expiry::check(&stores, &mut findings)) {
        // A replica that was wiped and is not back has no log.
        findings.add("logs cannot be compared", error.to_string());
    }
    findings
}

fn check_panics(cluster: &Cluster, findings: &mut Findings) {
    for (name, path) in cluster.logs() {
        for line in cluster::printed_since(path, 0).lines().filter(|line| line.contains("panicked")) {
            findings.add("panic", format!("{name}: {line}"));
        }
    }
}

/// Returns the term of a log line in which a replica reports that it leads. The second form is that of release 0.1.0.
fn leader_term(line: &str) -> Option<u64> {
    let (_, rest) = line.split_once("role=leader term=").or_else(|| line.split_once("role=Leader(Term("))?;
    rest.split([' ', ')']).next()?.parse().ok()
}

/// What the topics of the Java and gRPC clients hold at the end.
#[derive(Debug, Default)]
struct Drains {
    topics: BTreeMap<Workload, Drained>,
    dead_letters: Drained,
    /// What was sent later is not deleted: see [`checker::sent::full_until`].
    full_until: Option<Duration>,
}

impl Drains {
    async fn read(
        &mut self,
        cluster: &Cluster,
        (workload, topic): (Workload, &str),
        (within, tries): (Duration, u32),
        findings: &mut Findings,
    ) {
        // The topics of the gRPC clients exist only in the first group.
        let has_topic =
            |group: &Cluster| group.name() == cluster.name() || !Workload::GRPC.contains(&workload);
        let mut drain = async |topic| {
            let mut all = Drained::default();
            for group in cluster.groups().filter(has_topic) {
                let Drained { ids, shortened } = drain(&group, topic, within, tries, findings).await;
                all.ids.extend(ids);
                all.shortened |= shortened;
            }
            all
        };
        self.topics.insert(workload, drain((topic, queue::QUEUES)).await);
        if workload == Workload::Timers {
            self.dead_letters = drain((queue::DEAD_LETTERS, 1)).await;
        }
    }

    fn of(&self, workload: Workload) -> &Drained {
        const NOTHING: &Drained = &Drained { ids: Vec::new(), shortened: false };
        self.topics.get(&workload).unwrap_or(NOTHING)
    }

    /// Checks the history of a workload of Java or gRPC clients; returns what was counted.
    fn check(
        &self,
        workload: Workload,
        ops: &[Op],
        clocks_hold: bool,
        findings: &mut Findings,
    ) -> Result<serde_json::Value> {
        let drained = self.of(workload);
        let queue_ops;
        let ops = if matches!(workload, Workload::Grpc | Workload::GrpcFifo) {
            checker::grpc::check_stored_once(drained, findings);
            if clocks_hold {
                checker::grpc::check_acks(ops, workload == Workload::GrpcFifo, findings);
            }
            // A deleted message is never acknowledged.
            if workload == Workload::GrpcFifo && !drained.shortened {
                checker::grpc::check_order(ops, drained, findings);
            }
            queue_ops = checker::grpc::sends_and_deliveries(ops);
            &queue_ops[..]
        } else {
            ops
        };
        let is_transactional = matches!(workload, Workload::Transactions | Workload::GrpcTransactions);
        match workload {
            Workload::Queue => checker::queue::check_repeats(ops, drained, findings),
            // The servers' clocks say when a message that was popped comes again.
            Workload::Pop if clocks_hold => checker::pop::check_repeats(ops, drained, findings),
            _ => {}
        }
        let counted = match workload {
            _ if is_transactional => {
                serde_json::to_value(checker::transactions::check(ops, drained, findings))?
            }
            Workload::Timers => {
                let dead = &self.dead_letters;
                serde_json::to_value(checker::timers::check(ops, drained, dead, clocks_hold, findings))?
            }
            Workload::Pop | Workload::Grpc => {
                serde_json::to_value(checker::pop::check(ops, drained, findings))?
            }
            _ => serde_json::to_value(checker::queue::check(ops, drained, findings))?,
        };
        if counted["expired"].as_u64().is_some_and(|expired| expired > 0) {
            // Every second transaction is rolled back.
            let is_kept = |id: u64| !is_transactional || id.is_multiple_of(2);
            checker::sent::check_deleted(ops, drained, self.full_until, is_kept, findings);
        }
        Ok(counted)
    }
}

/// Writes through each replica, of a pair through the master, until that is acknowledged or takes too long.
pub(crate) async fn write_through_each(cluster: &Cluster, histories: &Histories) -> Vec<progress::LastWrite> {
    let nodes: Vec<usize> = match cluster.options.setup {
        Setup::Group => (0..cluster.options.nodes).collect(),
        Setup::Pair => vec![cluster.roles.master()],
    };
    let writes = nodes.into_iter().map(async |node| {
        let (caller, address) = (client::Caller::new(), cluster.broker_address(node));
        let start = histories.now().as_secs_f64();
        let _ = poll("an acknowledgement", LAST_WRITE_LIMIT, async || {
            let sent = caller.send(&address, "Storm", 0, b"all is well", LAST_WRITE_PATIENCE).await;
            matches!(sent, client::Sent::Acked(_)).then_some(())
        })
        .await;
        progress::LastWrite { node, start, stop: histories.now().as_secs_f64() }
    });
    futures_util::future::join_all(writes).await
}

/// Reads all registers once more while each replica in turn leads, which answers for the brokers: what one of them has lost for good
/// shows only then.
async fn read_registers_again(
    cluster: &Cluster,
    spec: &Spec,
    context: &Context,
    within: Duration,
) -> Result<()> {
    let is_register =
        |workload: &&Workload| matches!(workload, Workload::Topics | Workload::Kv | Workload::Offsets);
    let registers: Vec<_> = spec.workloads.iter().filter(is_register).collect();
    if registers.is_empty() {
        return Ok(());
    }
    for node in 0..spec.nodes {
        let request =
            Command::request(RequestCode::RaftTransferLeader).with_field("peerId", node.to_string());
        let lead = async || cluster.operate(request.clone(), within).await.ok();
        poll(&format!("n{node} to become leader"), within, lead).await?;
        let reads = registers.iter().map(|workload| {
            register::read_again(&context.histories, &context.servers, **workload, node, within)
        });
        futures_util::future::try_join_all(reads).await?;
    }
    Ok(())
}

/// Waits until the checkers of timers, POP and gRPC are content, while nobody sends, or the time is up: what is wrong then is found
/// again in the end.
async fn ended_deliveries(
    cluster: &Cluster,
    spec: &Spec,
    histories: &Histories,
    (clocks_hold, full_until): (bool, Option<Duration>),
    tries: u32,
    within: Duration,
) {
    let is_awaited =
        |workload| matches!(workload, Workload::Timers | Workload::Pop | Workload::Grpc | Workload::GrpcFifo);
    for (workload, topic) in spec.topics().filter(|(workload, _)| is_awaited(*workload)) {
        let delay = if workload == Workload::Timers { checker::timers::DELAY_MAX } else { Duration::ZERO };
        let from = histories.now();
        let _ = cluster::poll("all deliveries to complete", delay + within, async || {
            // Before the topic is read: a send that ends meanwhile may have stored its message behind what was read.
            let ops = histories.of(workload);
            let early = all_due(&checker::grpc::sends_and_deliveries(&ops), from, delay)?
                .saturating_sub(histories.now());
            if !early.is_zero() {
                tokio::time::sleep(early).await;
                return None;
            }
            let mut drains = Drains { full_until, ..Drains::default() };
            let mut findings = Findings::default();
            drains.read(cluster, (workload, topic), (Duration::from_secs(5), tries), &mut findings).await;
            let checked = drains.check(workload, &ops, clocks_hold, &mut findings);
            let is_content = checked.is_ok() && findings.0.is_empty();
            if !is_content {
                // Each look reads whole topics: not as often as `poll` looks.
                tokio::time::sleep(Duration::from_millis(500)).await;
            }
            is_content.then_some(())
        })
        .await;
    }
}

/// Returns when all messages are due that wait for `delay` at most, if all is well since `from` and nobody begins to send; `None`: a send
/// is still under way.
fn all_due(ops: &[Op], from: Duration, delay: Duration) -> Option<Duration> {
    let begun = ops.iter().filter(|op| op.kind == OpKind::Invoke).count();
    // Of those of unknown fate nobody knows whether they are there, and the checker does not miss them before they are due.
    let unknown = ops.iter().filter(|op| op.kind == OpKind::Info).map(|op| op.time).max();
    let due = unknown.map_or(from, |ended| ended.max(from) + delay);
    (begun * 2 == ops.len()).then_some(due)
}

/// Returns the end of each queue of a topic. Whichever replica is asked, the leader responds.
pub(crate) async fn queue_ends(
    cluster: &Cluster,
    (topic, queues): (&str, u32),
    within: Duration,
) -> Result<Vec<u64>> {
    let mut ends = Vec::new();
    for queue in 0..queues {
        let request = Command::request(RequestCode::GetMaxOffset)
            .with_field("topic", topic)
            .with_field("queueId", queue.to_string());
        let asked = poll("the maximum offset of a queue", within, async || {
            for node in (0..cluster.brokers()).filter(|node| cluster.is_running(*node)) {
                let address = cluster.broker_address(node);
                if let Ok(answer) = cluster.ask(&address, request.clone(), within).await {
                    return answer.ext_fields.get("offset")?.parse().ok();
                }
            }
            None
        });
        ends.push(asked.await?);
    }
    Ok(ends)
}

/// Reads all that any replica has of a topic of Java's: what one has deleted as its disk was full, another one has.
async fn drain(
    cluster: &Cluster,
    (topic, queues): (&str, u32),
    within: Duration,
    tries: u32,
    findings: &mut Findings,
) -> Drained {
    let ends = queue_ends(cluster, (topic, queues), within).await.unwrap_or_else(|error| {
        findings.add("cannot be read", format!("{error:#}"));
        vec![0; queues as usize]
    });
    // All replicas would download the same objects, a whole block for each few messages.
    let only = if cluster.options.tier { cluster.leader_now().await } else { None };
    let mut ids = BTreeMap::new();
    for node in (0..cluster.options.nodes).filter(|node| only.is_none_or(|only| only == *node)) {
        match log::read_all(&cluster.broker_address(node), topic, &ends, tries).await {
            Ok(stored) => {
                for (queue, messages) in stored.into_iter().enumerate() {
                    for client::Message { offset, body, .. } in messages {
                        let id = String::from_utf8(body).ok().and_then(|text| text.parse::<u64>().ok());
                        ids.insert((queue, offset), id.unwrap_or(u64::MAX));
                    }
                }
            }
            Err(error) => findings.add("cannot be read", error),
        }
    }
    let begins_late = |(queue, end): (usize, &u64)| {
        let first = ids.range((queue, 0)..(queue + 1, 0)).next();
        first.map_or(*end, |((_, first), _)| *first) > 0
    };
    let shortened = ends.iter().enumerate().any(begins_late);
    Drained { ids: ids.into_values().collect(), shortened }
}

/// Returns the end of each queue, by what was acknowledged.
pub(crate) fn ends(ops: &[Op]) -> Vec<u64> {
    let mut ends = vec![0; log::QUEUES as usize];
    for op in ops.iter().filter(|op| op.kind == OpKind::Ok) {
        if let Value::Send { queue, stored: Some(Stored { offset, .. }), .. } = op.value {
            ends[queue as usize] = ends[queue as usize].max(offset + 1);
        }
    }
    ends
}

/// Returns when each send ended, how long it took, and how it ended.
fn latencies(ops: &[Op]) -> Vec<(f64, f64, OpKind)> {
    let mut open = std::collections::HashMap::new();
    let mut sends = Vec::new();
    for op in ops.iter().filter(|op| op.f == "send") {
        if op.kind == OpKind::Invoke {
            open.insert(op.process, op.time);
        } else if let Some(began) = open.remove(&op.process) {
            sends.push((op.time.as_secs_f64(), (op.time - began).as_secs_f64(), op.kind));
        }
    }
    sends
}

/// Asks each replica how it is, again and again.
async fn observe(
    cluster: Arc<Cluster>,
    histories: Arc<Histories>,
    samples: Arc<Mutex<Vec<routes::Sample>>>,
    pace: Duration,
) {
    let each = (0..cluster.brokers()).map(async |node| {
        loop {
            if let Some(pid) = cluster.pid(node)
                && let Some(sample) = sample(&cluster, &histories, node, pid).await
                && cluster.pid(node) == Some(pid)
            {
                samples.lock().unwrap_or_else(PoisonError::into_inner).push(sample);
            }
            tokio::time::sleep(pace).await;
        }
    });
    futures_util::future::join_all(each).await;
}

async fn sample(cluster: &Cluster, histories: &Histories, node: usize, pid: u32) -> Option<routes::Sample> {
    if cluster.options.setup == Setup::Pair {
        // Each master has a term.
        let term = cluster.roles.changes().len() as u64 + 1;
        let status = cluster.ha_status(node).await?;
        let end = |end: i64| u64::try_from(end).unwrap_or(0);
        let committed = end(status.master_commit_log_max_offset);
        let applied = committed.max(end(status.ha_client_runtime_info.max_offset));
        let (time, leads) = (histories.now(), status.master);
        let term = if leads { term } else { 0 };
        return Some(routes::Sample { time, node, term, leads, committed, applied, last: applied, pid });
    }
    let status = cluster.status(node).await?;
    Some(routes::Sample {
        time: histories.now(),
        node,
        term: status.term,
        leads: status.state == "LEADER",
        committed: status.committed_index,
        applied: status.applied_index,
        last: status.last_index,
        pid,
    })
}

async fn make_topics(cluster: &Cluster) -> Result<()> {
    let of_java = queue::PARTS.map(|part| (part.topic, queue::QUEUES));
    let others = [(log::TOPIC, log::QUEUES), (queue::DEAD_LETTERS, 1), ("Storm", 1), ("Offsets", 1)];
    let gray =
        [(liveness::TOPIC, 1), (liveness::LARGE_TOPIC, 1)].into_iter().filter(|_| cluster.options.gray);
    for (topic, queues) in of_java.into_iter().chain(others).chain(gray) {
        let request = client::topic_request(topic, i64::from(queues), i64::from(queues));
        operate(cluster, &format!("the creation of topic {topic}"), &request).await?;
    }
    let mode = SetMessageRequestModeRequestBody {
        consumer_group: Group::new(queue::POP_GROUP),
        mode: MessageRequestMode::Pop,
        pop_share_queue_num: 0,
        topic: Topic::new(queue::POP.topic),
    };
    let request = Command::request(RequestCode::SetMessageRequestMode).with_json(&mode);
    // A known-bad build may have acknowledged the topic, or the group that this makes, before it knows them.
    operate(cluster, "the POP request mode to be set", &request).await
}

/// Asks until it is done: on a slow disk a commit may take longer than a leader waits for it.
pub(crate) async fn operate(cluster: &Cluster, what: &str, request: &Command) -> Result<()> {
    poll(what, HEALTH_LIMIT, async || cluster.operate(request.clone(), HEALTH_LIMIT).await.ok()).await
}

/// Waits until all replicas have applied all that there is, while nobody writes. Returns the end of the log.
pub(crate) async fn settled(cluster: &Cluster, within: Duration) -> Result<u64> {
    if cluster.options.setup == Setup::Pair {
        return cluster.equal_logs(within).await;
    }
    poll("all replicas to apply the same log", within, async || {
        let mut statuses = cluster.statuses().await;
        statuses.retain(|(node, _)| *node < cluster.options.nodes);
        let (_, first) = statuses.first()?;
        let equal = |status: &quorate::remoting::body::RaftStatus| {
            status.applied_index == status.last_index
                && (status.last_index, status.log_end) == (first.last_index, first.log_end)
        };
        (statuses.len() == cluster.options.nodes && statuses.iter().all(|(_, status)| equal(status)))
            .then_some(first.log_end)
    })
    .await
}

/// Waits until no transaction is open, while nobody begins one and the producer answers.
async fn transactions_ended(cluster: &Cluster, within: Duration) -> Result<()> {
    let half_topic = |code| {
        Command::request(code).with_field("topic", "RMQ_SYS_TRANS_HALF_TOPIC").with_field("queueId", "0")
    };
    let end = half_topic(RequestCode::GetMaxOffset);
    let progress =
        half_topic(RequestCode::QueryConsumerOffset).with_field("consumerGroup", "CID_RMQ_SYS_TRANS");
    poll("all transactions to be resolved", within, async || {
        let leader = cluster.leader(Duration::from_secs(1)).await.ok()?;
        let address = cluster.broker_address(leader);
        let ask = async |request: &Command| {
            let answer = cluster.ask(&address, request.clone(), Duration::from_secs(1)).await.ok()?;
            answer.ext_fields.get("offset")?.parse::<u64>().ok()
        };
        (ask(&progress).await? == ask(&end).await?).then_some(())
    })
    .await
}

/// Waits until push consumers have got all that is in the queue, or their time is up.
async fn wait_for_delivery(histories: &Histories, drained: &[u64], within: Duration) {
    let wanted: std::collections::HashSet<u64> = drained.iter().copied().collect();
    let _ = cluster::poll("deliveries", within, async || {
        let got: std::collections::HashSet<u64> = histories
            .of(Workload::Queue)
            .iter()
            .filter(|op| op.f == "dequeue")
            .filter_map(|op| op.value.id())
            .collect();
        wanted.iter().all(|id| got.contains(id)).then_some(())
    })
    .await;
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_role_line_is_parsed_in_both_forms() {
        assert_eq!(leader_term("INFO role=leader term=12 id=1"), Some(12));
        assert_eq!(leader_term("INFO role=Leader(Term(12))"), Some(12));
        assert_eq!(leader_term("INFO role=follower term=12"), None);
    }

    #[test]
    fn deliveries_have_not_ended_before_the_last_send_of_unknown_fate_is_due() {
        let op = |kind, second| {
            let (value, time) = (Value::Element(1), Duration::from_secs(second));
            Op { index: 0, kind, process: Some(0), f: "enqueue", value, time, node: None }
        };
        let due = |ops: &[Op]| {
            let due = all_due(ops, Duration::from_secs(10), Duration::from_secs(16));
            due.map(|due| due.as_secs())
        };
        assert_eq!(due(&[op(OpKind::Invoke, 9)]), None);
        assert_eq!(due(&[op(OpKind::Invoke, 9), op(OpKind::Ok, 12)]), Some(10));
        assert_eq!(due(&[op(OpKind::Invoke, 9), op(OpKind::Info, 12)]), Some(28));
        // What was on its way to a server that did not answer may have got there when it did again.
        assert_eq!(due(&[op(OpKind::Invoke, 1), op(OpKind::Info, 4)]), Some(26));
    }
}
