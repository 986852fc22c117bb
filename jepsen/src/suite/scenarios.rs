//! The scenarios of each command.

use crate::model::features::{Access, Features, History};
use crate::model::history::Workload;
use crate::model::plan::Kind;
use crate::model::spec::{Setup, Spec};

/// What the command line chose.
#[derive(Debug, Clone)]
pub(crate) struct Choice {
    pub(crate) setup: Setup,
    pub(crate) seed: u64,
    /// All if empty.
    pub(crate) workloads: Vec<Workload>,
    /// Those of the command if empty.
    pub(crate) kinds: Vec<Kind>,
    pub(crate) secure: bool,
    pub(crate) nodes: usize,
    pub(crate) seconds: Option<u64>,
    pub(crate) pace_ms: u64,
    pub(crate) batch: u32,
    pub(crate) slowdown: u32,
    pub(crate) scale: f64,
}

impl Choice {
    /// Whether the chosen servers can have this fault in a run with overlapping faults.
    pub(crate) fn fits(&self, kind: Kind) -> bool {
        Kind::ALL.contains(&kind)
            && match self.setup {
                Setup::Pair => kind.fits_pair(),
                Setup::Group => kind != Kind::Promote && (self.nodes == 5 || !kind.needs_five()),
            }
    }
}

const PROCESSES: &[Kind] = &[Kind::Kill, Kind::Stop, Kind::Pause, Kind::NamesrvKill];
const PARTITIONS: &[Kind] = &[
    Kind::Halves,
    Kind::LeaderMinority,
    Kind::LeaderMajority,
    Kind::Ring,
    Kind::Bridge,
    Kind::OneWayIn,
    Kind::OneWayOut,
    Kind::FromClients,
    Kind::FromNamesrvs,
    Kind::Refuse,
    Kind::DropResponse,
];
const LINKS: &[Kind] = &[Kind::Loss, Kind::Delay, Kind::Duplicate, Kind::Reorder, Kind::SlowLink];
const CLOCKS: &[Kind] = &[Kind::ClockJump, Kind::ClockSkew, Kind::ClockStrobe, Kind::LeaderMinority];
const DISKS: &[Kind] =
    &[Kind::Power, Kind::IoError, Kind::SyncError, Kind::DiskFull, Kind::SlowDisk, Kind::HungDisk];
const FILES: &[Kind] =
    &[Kind::FlipBit, Kind::Truncate, Kind::ZeroPage, Kind::DeleteIndex, Kind::Wipe, Kind::Segments];
const INTEGRITY: &[Kind] =
    &[Kind::CorruptRecord, Kind::CorruptQueue, Kind::StaleStore, Kind::OldImage, Kind::Halves];
const RETENTION: &[Kind] = &[Kind::RetentionDisk, Kind::RetentionClock, Kind::Kill, Kind::LeaderMinority];
/// What must not make the brokers give up a message under their default settings.
const DELIVERY: &[Kind] =
    &[Kind::ForeignFile, Kind::ClockRestart, Kind::ApplicationOutage, Kind::Power, Kind::Transfer];
const DELIVERY_WORKLOADS: [Workload; 4] =
    [Workload::Log, Workload::Queue, Workload::Transactions, Workload::Routes];
/// Their checks need no high rate, and debug builds with libfaketime cannot serve one.
const DELIVERY_SLOWDOWN: u32 = 4;
const LIMITS: &[Kind] = &[Kind::Memory, Kind::Files, Kind::Cpu];
const OPERATIONS: &[Kind] = &[Kind::Transfer, Kind::Membership, Kind::RollingRestart, Kind::Segments];
/// Faults that make a gateway replay requests, and its own crash, which is twice as frequent.
const GATEWAY: &[Kind] = &[
    Kind::GatewayKill,
    Kind::GatewayKill,
    Kind::Kill,
    Kind::Pause,
    Kind::Stop,
    Kind::LeaderMinority,
    Kind::OneWayIn,
    Kind::Transfer,
    Kind::NamesrvKill,
];
/// Faults that move floating addresses, or leave one on two hosts: partitions also block ARP.
const FLOATING: &[Kind] = &[
    Kind::Kill,
    Kind::Stop,
    Kind::Pause,
    Kind::Power,
    Kind::LeaderMinority,
    Kind::Bridge,
    Kind::OneWayIn,
    Kind::Loss,
    Kind::Transfer,
];
/// Faults that make servers authenticate again, or that could lose a user.
const SECURE: &[Kind] = &[
    Kind::Kill,
    Kind::Pause,
    Kind::LeaderMinority,
    Kind::Transfer,
    Kind::Wipe,
    Kind::NamesrvKill,
    Kind::Loss,
];

/// Faults of the bucket, and faults that make another replica continue the archive.
const RECOVERY: &[Kind] = &[
    Kind::BucketDown,
    Kind::BucketSlow,
    Kind::BucketLostResponse,
    Kind::Kill,
    Kind::Pause,
    Kind::Transfer,
    Kind::LeaderMinority,
    Kind::Segments,
];
/// Faults of the bucket and its objects, and faults that make another replica continue the uploads or start without a log.
const TIER: &[Kind] = &[
    Kind::BucketDown,
    Kind::BucketSlow,
    Kind::BucketLostResponse,
    Kind::ObjectMissing,
    Kind::ObjectCorrupt,
    Kind::Kill,
    Kind::Kill,
    Kind::Pause,
    Kind::Wipe,
    Kind::Transfer,
    Kind::LeaderMinority,
    Kind::Segments,
];
/// The faults of the runs with all features.
const COMBINED: &[Kind] = &[
    Kind::BucketDown,
    Kind::BucketLostResponse,
    Kind::ObjectCorrupt,
    Kind::GatewayKill,
    Kind::NamesrvKill,
    Kind::Kill,
    Kind::Stop,
    Kind::Pause,
    Kind::Wipe,
    Kind::Transfer,
    Kind::LeaderMinority,
    Kind::OneWayIn,
    Kind::Peak,
];
/// The same features under faults that end no process, so that a leak has time to show.
const ENDURANCE: &[Kind] = &[
    Kind::BucketDown,
    Kind::ObjectMissing,
    Kind::Transfer,
    Kind::LeaderMinority,
    Kind::Refuse,
    Kind::FromClients,
    Kind::Segments,
];
/// The default workloads of a run with a tier or floating addresses: each kind of consumer.
const TIER_WORKLOADS: [Workload; 7] = [
    Workload::Log,
    Workload::Queue,
    Workload::Routes,
    Workload::Pop,
    Workload::Grpc,
    Workload::GrpcFifo,
    Workload::GrpcLite,
];
/// The conditions, and faults that interrupt replication or change the leader.
const STRAIN: &[Kind] = &[
    Kind::Peak,
    Kind::Distance,
    Kind::Idle,
    Kind::IdleDistance,
    Kind::Kill,
    Kind::Pause,
    Kind::Power,
    Kind::LeaderMinority,
    Kind::OneWayIn,
    Kind::Delay,
    Kind::Transfer,
];
/// Faults that make a large installation change its leader, load its state, or lose its clients.
const LARGE: &[Kind] =
    &[Kind::Kill, Kind::Transfer, Kind::RollingRestart, Kind::LeaderMinority, Kind::FromClients];
/// Its default workloads. A follower keeps the tables of timers and popped messages.
const LARGE_WORKLOADS: [Workload; 5] =
    [Workload::Log, Workload::Offsets, Workload::Routes, Workload::Timers, Workload::Pop];
/// The least `--batch` of a run that mixes conditions with other faults.
const STRAIN_BATCH: u32 = 4;
/// The segments of a run with `mixed-sizes` must hold its large messages.
const MIXED_SEGMENT_BYTES: u64 = 16 << 20;
/// Each segment gets a snapshot of all metadata, so an installation above this scale needs larger segments.
pub(crate) const SMALL_SEGMENTS_SCALE: f64 = 0.1;
const LARGE_SEGMENT_BYTES: u64 = 128 << 20;
/// The default workloads of runs that measure the servers. They need little CPU.
const LIGHT_WORKLOADS: [Workload; 3] = [Workload::Log, Workload::Offsets, Workload::Routes];
/// The default workloads of a history run. It omits `offsets`, because a forced promotion moves a consumer back to the end of its queue.
const HISTORY_WORKLOADS: [Workload; 2] = [Workload::Log, Workload::Routes];
/// The faults of every drawn run, and those of which it has two more.
const DRAWN: [Kind; 4] = [Kind::Kill, Kind::Pause, Kind::LeaderMinority, Kind::Transfer];
const DRAWN_EXTRA: [Kind; 6] =
    [Kind::Stop, Kind::Halves, Kind::Bridge, Kind::OneWayIn, Kind::OneWayOut, Kind::DropResponse];
/// The workloads of every drawn run.
const DRAWN_WORKLOADS: [Workload; 4] = [Workload::Log, Workload::Queue, Workload::Routes, Workload::Grpc];
/// One gray failure each of the disk, the network, DNS and the gateway.
const GRAY_QUICK: &[Kind] = &[Kind::HungDisk, Kind::FromOutside, Kind::NoDnsKill, Kind::StalledConsumers];

/// All but what is a run of its own, and what only pairs have.
const EVERYTHING: &[Kind] = Kind::ALL.split_at(Kind::ALL.len() - 22).0;
const FLAPPING: &[Kind] = &[Kind::LightLoss];

/// The groups of a night, and how many seconds of it each gets.
const GROUPS: &[(&str, &[Kind], u64)] = &[
    ("processes", PROCESSES, 600),
    ("partitions", PARTITIONS, 600),
    ("links", LINKS, 480),
    ("clocks", CLOCKS, 300),
    ("disks", DISKS, 600),
    ("files", FILES, 480),
    ("integrity", INTEGRITY, 300),
    ("retention", RETENTION, 300),
    ("limits", LIMITS, 300),
    ("operations", OPERATIONS, 300),
    ("flapping", FLAPPING, 600),
    ("everything", EVERYTHING, 1200),
    ("gateway", GATEWAY, 300),
    ("recovery", RECOVERY, 300),
    ("tier", TIER, 300),
    ("combined", COMBINED, 300),
    ("endurance", ENDURANCE, 600),
    ("conditions", &Kind::CONDITIONS, 300),
    ("strain", STRAIN, 300),
    ("floating", FLOATING, 300),
    ("history", &Kind::HISTORY, 300),
    ("large", LARGE, 300),
    ("delivery", DELIVERY, 300),
];

/// Likewise for a master and its slave. Those without disks, which cannot lose their power, have `ASYNC_FLUSH`.
const PAIR_GROUPS: &[(&str, &[Kind], u64)] = &[
    ("classic-processes", PAIR_PROCESSES, 300),
    ("classic-links", PAIR_LINKS, 300),
    ("classic-disks", PAIR_DISKS, 300),
];
const PAIR_QUICK: &[Kind] =
    &[Kind::Kill, Kind::Pause, Kind::Halves, Kind::Loss, Kind::Power, Kind::Wipe, Kind::Promote];
const PAIR_PROCESSES: &[Kind] =
    &[Kind::Kill, Kind::Stop, Kind::Pause, Kind::NamesrvKill, Kind::Promote, Kind::Wipe, Kind::Halves];
const PAIR_LINKS: &[Kind] = &[
    Kind::Halves,
    Kind::OneWayIn,
    Kind::OneWayOut,
    Kind::FromClients,
    Kind::Refuse,
    Kind::DropResponse,
    Kind::Loss,
    Kind::Delay,
    Kind::Duplicate,
    Kind::Reorder,
    Kind::SlowLink,
    Kind::Kill,
    Kind::Promote,
];
const PAIR_DISKS: &[Kind] = &[
    Kind::Power,
    Kind::IoError,
    Kind::DiskFull,
    Kind::HungDisk,
    Kind::Wipe,
    Kind::Promote,
    Kind::Halves,
    Kind::Delay,
];

fn spec(choice: &Choice, name: &str, kinds: &[Kind], seconds: u64, number: u64) -> Spec {
    let feature = Workload::FEATURES[number as usize % Workload::FEATURES.len()];
    let combined = [COMBINED, ENDURANCE].contains(&kinds);
    let floating = combined || kinds == FLOATING;
    let scale = (kinds == LARGE && choice.setup == Setup::Group).then_some(choice.scale);
    let segments = scale
        .filter(|scale| *scale > SMALL_SEGMENTS_SCALE)
        .map(|_| format!("mappedFileSizeCommitLog={LARGE_SEGMENT_BYTES}"));
    let mut workloads = choice.workloads.clone();
    if workloads.is_empty() && (floating || kinds.iter().any(|kind| kind.needs_tier())) {
        workloads.extend(TIER_WORKLOADS);
        if floating {
            workloads.extend([Workload::Transactions, Workload::GrpcTransactions]);
        }
    } else if workloads.is_empty() && kinds.iter().any(|kind| kind.is_condition()) {
        workloads.extend(LIGHT_WORKLOADS);
    } else if workloads.is_empty() && kinds.iter().any(|kind| kind.is_of_history()) {
        workloads.extend(HISTORY_WORKLOADS);
    } else if workloads.is_empty() && kinds.iter().any(|kind| kind.needs_groups()) {
        workloads.extend(DELIVERY_WORKLOADS);
    } else if workloads.is_empty() && scale.is_some() {
        workloads.extend(LARGE_WORKLOADS);
    } else if workloads.is_empty() {
        workloads.extend(Workload::BASE.into_iter().chain([feature]));
        // A clock fault can hide a FIFO queue for longer than a run waits.
        if feature == Workload::Transactions && !kinds.iter().any(|kind| kind.needs_clocks()) {
            workloads.extend(Workload::GRPC);
        }
    }
    let is_pair = choice.setup == Setup::Pair;
    if is_pair {
        workloads = vec![Workload::Log, Workload::Routes];
    }
    let mut kinds: Vec<_> = kinds.iter().copied().filter(|kind| choice.fits(*kind)).collect();
    let has_standby = kinds.iter().any(|kind| kind.needs_bucket());
    // Both use the spare replica.
    kinds.retain(|kind| !has_standby || *kind != Kind::Membership);
    if kinds.iter().any(|kind| kind.needs_groups()) && !workloads.contains(&Workload::Groups) {
        workloads.push(Workload::Groups);
    }
    let reads_log = workloads.contains(&Workload::Groups) || kinds.iter().any(|kind| kind.needs_log());
    if (has_standby || reads_log) && !workloads.contains(&Workload::Log) {
        workloads.push(Workload::Log);
    }
    // The events of a history write most of its log.
    let pace_ms = choice.pace_ms * if kinds.iter().any(|kind| kind.is_of_history()) { 2 } else { 1 };
    let slowdown =
        choice.slowdown * if workloads.contains(&Workload::Groups) { DELIVERY_SLOWDOWN } else { 1 };
    let is_async = is_pair && !kinds.iter().any(|kind| kind.needs_disks());
    let name = if choice.secure { format!("{name}-secure") } else { name.to_owned() };
    with_load(Spec {
        setup: choice.setup,
        secure: choice.secure || combined,
        combined,
        floating,
        scale,
        name: if choice.nodes == 5 && !is_pair { format!("{name}-5") } else { name },
        seed: choice.seed + number,
        nodes: if is_pair { 2 } else { choice.nodes },
        length_ms: choice.seconds.unwrap_or(seconds) * 1000,
        workloads,
        kinds,
        pace_ms,
        batch: choice.batch,
        slowdown,
        known_bad: None,
        tier_only: false,
        drawn: None,
        settings: is_async
            .then(|| "flushDiskType=ASYNC_FLUSH".to_owned())
            .into_iter()
            .chain(segments)
            .collect(),
    })
}

/// Adapts the workloads of a run that has conditions.
fn with_load(mut spec: Spec) -> Spec {
    if spec.kinds.iter().any(|kind| kind.is_condition()) {
        spec.workloads.push(Workload::Load);
        if spec.kinds.contains(&Kind::MixedSizes) {
            spec.settings.push(format!("mappedFileSizeCommitLog={MIXED_SEGMENT_BYTES}"));
        }
        if spec.has_only_conditions() {
            // The `log` workload then takes 2% of the bandwidth during a peak.
            spec.pace_ms *= 3;
        } else {
            spec.batch = spec.batch.max(STRAIN_BATCH);
        }
    }
    spec
}

/// A gray failure run. Its default workloads need little CPU, so that the gaps are those of the servers.
fn gray_spec(choice: &Choice, name: &str, kinds: &[Kind], seconds: u64, number: u64) -> Spec {
    let mut workloads = choice.workloads.clone();
    if workloads.is_empty() {
        workloads.extend(LIGHT_WORKLOADS);
    }
    workloads.push(Workload::Liveness);
    Spec {
        workloads,
        kinds: kinds.to_vec(),
        pace_ms: choice.pace_ms * 3,
        ..spec(choice, name, &[], seconds, number)
    }
}

/// The run of the `gray` command with that number. It injects each fault once, unless `--seconds` leaves time for more.
pub(crate) fn gray(choice: &Choice, number: u64) -> Spec {
    if choice.kinds.is_empty() {
        gray_spec(choice, "gray", &Kind::gray(), 0, number)
    } else {
        gray_spec(choice, "gray-chosen", &choice.kinds, 0, number)
    }
}

/// The run whose setup the seed draws.
pub(crate) fn drawn(choice: &Choice) -> Spec {
    let features = Features::draw(choice.seed);
    let workloads = DRAWN_WORKLOADS.into_iter().chain(features.lite.then_some(Workload::GrpcLite)).collect();
    let choice = Choice { workloads, batch: choice.batch.max(STRAIN_BATCH), ..choice.clone() };
    Spec {
        drawn: Some(features),
        secure: features.secure,
        floating: features.access == Access::Floating,
        scale: features.large.then_some(choice.scale),
        tier_only: features.tier && !features.archive,
        ..spec(&choice, "drawn", &faults_for(features, choice.seed), 40, 0)
    }
}

/// Returns the faults that suit a setup. They also enable its history, gateways, archive and tier.
fn faults_for(features: Features, seed: u64) -> Vec<Kind> {
    let mut random = fastrand::Rng::with_seed(seed.rotate_left(48));
    // The other events interrupt a long copy of the log, and a tier leaves only its last segment to copy.
    let events: &[Kind] = if features.tier { &[Kind::Shrink, Kind::ForcedPromotion] } else { &Kind::HISTORY };
    let choices: [(bool, &[Kind], usize); 9] = [
        (true, &DRAWN, DRAWN.len()),
        (true, &DRAWN_EXTRA, 2),
        (features.history != History::None, events, 2),
        (features.large, &[Kind::RollingRestart, Kind::FromClients], 1),
        (features.secure, &[Kind::NamesrvKill], 1),
        (features.secure || features.tier || features.lite, &[Kind::Wipe], 1),
        (features.access == Access::Gateway, &[Kind::GatewayKill], 1),
        (features.archive || features.tier, &[Kind::BucketDown, Kind::BucketLostResponse], 1),
        (features.tier, &[Kind::ObjectMissing, Kind::ObjectCorrupt], 1),
    ];
    let suitable = choices.into_iter().filter(|(suits, ..)| *suits);
    suitable.flat_map(|(_, kinds, count)| random.choose_multiple(kinds.iter().copied(), count)).collect()
}

/// One run of the faults that the command line names.
fn chosen(choice: &Choice, name: &str, seconds: u64) -> Vec<Spec> {
    let part = if choice.setup == Setup::Pair { "classic-chosen" } else { "chosen" };
    vec![spec(choice, &format!("{name}-{part}"), &choice.kinds, seconds, 0)]
}

pub(crate) fn quick(choice: &Choice) -> Vec<Spec> {
    if !choice.kinds.is_empty() {
        return chosen(choice, "quick", 60);
    }
    if choice.setup == Setup::Pair {
        let choice = Choice { seconds: choice.seconds.or(Some(60)), ..choice.clone() };
        return pairs(&choice, "quick", 0);
    }
    let runs: [(&str, Vec<Kind>, u64); 4] = [
        // Clocks jump here and not beside `timers`: when those fire can be judged only if the clocks hold.
        ("quick-processes", [PROCESSES, &[Kind::Transfer, Kind::Duplicate, Kind::ClockJump]].concat(), 50),
        (
            "quick-partitions",
            vec![
                Kind::LeaderMinority,
                Kind::LeaderMajority,
                Kind::Bridge,
                Kind::OneWayIn,
                Kind::OneWayOut,
                Kind::FromClients,
                Kind::Kill,
            ],
            60,
        ),
        (
            "quick-disks",
            vec![Kind::Power, Kind::IoError, Kind::DiskFull, Kind::HungDisk, Kind::Loss, Kind::Delay],
            50,
        ),
        (
            "quick-files",
            vec![Kind::FlipBit, Kind::Truncate, Kind::ZeroPage, Kind::Wipe, Kind::Segments, Kind::Halves],
            50,
        ),
    ];
    let runs = runs.iter().zip(0..);
    let groups = runs.map(|((name, kinds, seconds), number)| spec(choice, name, kinds, *seconds, number));
    let pair = Choice { setup: Setup::Pair, ..choice.clone() };
    let classic = has_pairs(choice).then(|| spec(&pair, "quick-classic", PAIR_QUICK, 45, 4));
    let kinds: Vec<_> = Kind::ALL.into_iter().filter(|kind| kind.needs_log()).collect();
    let backlog = spec(choice, "quick-backlog", &kinds, 50, 5);
    let secure = spec(&Choice { secure: true, ..choice.clone() }, "quick", SECURE, 50, 7);
    let gray = gray_spec(choice, "quick-gray", GRAY_QUICK, 50, 8);
    let recovery = spec(choice, "quick-recovery", RECOVERY, 50, 9);
    let tier = Spec { tier_only: true, ..spec(choice, "quick-tier", TIER, 90, 10) };
    groups
        .chain(classic)
        .chain([backlog, spec(choice, "quick-gateway", GATEWAY, 60, 6), secure, gray, recovery, tier])
        .chain([
            spec(choice, "quick-conditions", &Kind::CONDITIONS, 50, 11),
            spec(choice, "quick-strain", STRAIN, 60, 12),
            spec(choice, "quick-floating", FLOATING, 60, 13),
            spec(choice, "quick-history", &Kind::HISTORY, 60, 14),
            spec(choice, "quick-large", LARGE, 90, 15),
            spec(choice, "quick-delivery", DELIVERY, 70, 16),
        ])
        .collect()
}

pub(crate) fn nightly(choice: &Choice) -> Vec<Spec> {
    if !choice.kinds.is_empty() {
        return chosen(choice, "nightly", 600);
    }
    let mut specs = Vec::new();
    if choice.setup == Setup::Pair {
        return pairs(choice, "nightly", 0);
    }
    for nodes in [choice.nodes, 8 - choice.nodes] {
        let choice = Choice { nodes, ..choice.clone() };
        for (name, kinds, seconds) in GROUPS {
            let number = specs.len() as u64;
            specs.push(spec(&choice, &format!("nightly-{name}"), kinds, *seconds, number));
        }
    }
    if has_pairs(choice) {
        let number = specs.len() as u64;
        specs.extend(pairs(choice, "nightly", number));
    }
    for nodes in [choice.nodes, 8 - choice.nodes] {
        let (choice, number) = (Choice { nodes, ..choice.clone() }, specs.len() as u64);
        specs.push(gray_spec(&choice, "nightly-gray", &Kind::gray(), 600, number));
    }
    specs
}

/// Says whether the chosen workloads are for pairs, too.
fn has_pairs(choice: &Choice) -> bool {
    choice.workloads.is_empty() || choice.workloads.contains(&Workload::Log)
}

/// All runs of a master and its slave; the first one has that number.
fn pairs(choice: &Choice, command: &str, number: u64) -> Vec<Spec> {
    let choice = Choice { setup: Setup::Pair, ..choice.clone() };
    let runs = PAIR_GROUPS.iter().zip(number..);
    runs.map(|((name, kinds, seconds), number)| {
        spec(&choice, &format!("{command}-{name}"), kinds, *seconds, number)
    })
    .collect()
}

/// The run of a soak with that number: the groups in turn.
pub(crate) fn soak(choice: &Choice, number: u64) -> Spec {
    if !choice.kinds.is_empty() {
        return spec(choice, "soak-chosen", &choice.kinds, 600, number);
    }
    if choice.setup == Setup::Pair {
        let (name, kinds, _) = PAIR_GROUPS[number as usize % PAIR_GROUPS.len()];
        return spec(choice, &format!("soak-{name}"), kinds, 600, number);
    }
    let (name, kinds, _) = GROUPS[number as usize % GROUPS.len()];
    let nodes = if (number as usize / GROUPS.len()) % 3 == 2 { 8 - choice.nodes } else { choice.nodes };
    spec(&Choice { nodes, ..choice.clone() }, &format!("soak-{name}"), kinds, 600, number)
}

/// The mistakes that builds with `--features known-bad` can make, and the runs that are to catch each.
pub(crate) fn known_bad(choice: &Choice) -> Vec<(&'static str, Vec<Spec>)> {
    let mistakes: [(&str, Vec<Kind>, u64); 7] = [
        ("ack-before-commit", vec![Kind::Kill, Kind::LeaderMinority], 60),
        ("skip-sync", vec![Kind::Power], 60),
        ("vote-not-saved", vec![Kind::Kill], 60),
        ("truncation-not-written", vec![Kind::LeaderMinority, Kind::Kill], 90),
        ("offsets-from-a-side-table", vec![Kind::Kill, Kind::Transfer], 60),
        ("uncommitted-reads", vec![Kind::LeaderMinority, Kind::Pause], 90),
        ("lower-term-accepted", vec![Kind::LeaderMinority, Kind::Pause, Kind::FromNamesrvs], 90),
    ];
    let chosen = mistakes.into_iter().map(|(mistake, kinds, seconds)| {
        let runs = (0..3).map(|number| {
            let mut one = spec(choice, &format!("bad-{mistake}"), &kinds, seconds, number);
            one.known_bad = Some(mistake.to_owned());
            one
        });
        (mistake, runs.collect())
    });
    // A setting makes this one: the master says SEND_OK without its slave.
    let pair = Choice { setup: Setup::Pair, ..choice.clone() };
    let runs = (0..3).map(|number| {
        let kinds = [Kind::Promote, Kind::Delay, Kind::SlowLink];
        let mut one = spec(&pair, "bad-slave-not-awaited", &kinds, 60, number);
        one.settings.push("inSyncReplicas=1".to_owned());
        one
    });
    let awaits_nobody = ("slave-not-awaited", runs.collect());
    // Apache RocketMQ's defaults make this one.
    let runs = (0..3).map(|number| {
        let mut one = spec(choice, "bad-unread-deleted", DELIVERY, 60, number);
        one.settings.extend(["cleanFileForciblyEnable=true", "transactionCheckMax=15"].map(str::to_owned));
        one
    });
    match choice.setup {
        Setup::Pair => vec![awaits_nobody],
        Setup::Group => chosen.chain([awaits_nobody, ("unread-deleted", runs.collect())]).collect(),
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;

    pub(crate) fn choice() -> Choice {
        Choice {
            setup: Setup::Group,
            seed: 5,
            workloads: Vec::new(),
            kinds: Vec::new(),
            secure: false,
            nodes: 3,
            seconds: None,
            pace_ms: 20,
            batch: 1,
            slowdown: 1,
            scale: 0.1,
        }
    }

    #[test]
    fn a_quick_run_has_clocks_that_jump_and_another_one_judges_when_timers_fire() {
        let runs = quick(&choice());
        let has_clocks = |spec: &Spec| spec.kinds.iter().any(|kind| kind.needs_clocks());
        assert!(runs.iter().any(has_clocks));
        assert!(runs.iter().any(|spec| spec.workloads.contains(&Workload::Timers) && !has_clocks(spec)));
    }

    #[test]
    fn every_command_injects_the_backlog_faults_beside_the_log_workload() {
        let choice = Choice { workloads: vec![Workload::Kv], ..choice() };
        let soaks = (0..GROUPS.len() as u64).map(|number| soak(&choice, number)).collect();
        for specs in [quick(&choice), nightly(&choice), soaks] {
            for kind in Kind::ALL.into_iter().filter(|kind| kind.needs_log()) {
                let mut runs = specs.iter().filter(|spec| spec.kinds.contains(&kind)).peekable();
                assert!(runs.peek().is_some(), "{kind:?}");
                assert!(runs.all(|spec| spec.workloads.contains(&Workload::Log)), "{kind:?}");
            }
        }
    }

    #[test]
    fn only_the_delivery_runs_let_retention_delete_and_they_keep_the_default_settings() {
        let mut specs = [quick(&choice()), nightly(&choice())].concat();
        specs.retain(Spec::allows_deletion);
        let names = Vec::from_iter(specs.iter().map(|spec| spec.name.as_str()));
        assert_eq!(names, ["quick-delivery", "nightly-delivery", "nightly-delivery-5"]);
        assert!(
            specs.iter().all(|spec| spec.workloads.contains(&Workload::Groups) && spec.settings.is_empty())
        );
    }

    #[test]
    fn every_command_has_one_scenario_with_gateways() {
        let soaks = (0..GROUPS.len() as u64).map(|number| soak(&choice(), number)).collect();
        for (specs, expected) in [
            (quick(&choice()), &["quick-gateway"][..]),
            (nightly(&choice()), &["nightly-gateway", "nightly-gateway-5"]),
            (soaks, &["soak-gateway"]),
        ] {
            let runs = specs.iter().filter(|spec| spec.kinds.contains(&Kind::GatewayKill) && !spec.combined);
            assert_eq!(runs.map(|spec| spec.name.as_str()).collect::<Vec<_>>(), expected);
        }
    }

    #[test]
    fn tier_runs_have_each_kind_of_consumer_and_the_nightly_ones_have_an_archive() {
        let all = [quick(&choice()), nightly(&choice())].concat();
        let runs: Vec<_> = all.iter().filter(|spec| spec.has_tier() && !spec.combined).collect();
        let names: Vec<_> = runs.iter().map(|spec| (spec.name.as_str(), spec.tier_only)).collect();
        assert_eq!(names, [("quick-tier", true), ("nightly-tier", false), ("nightly-tier-5", false)]);
        assert!(runs.iter().all(|spec| spec.workloads == TIER_WORKLOADS));
        assert!(!EVERYTHING.iter().any(|kind| kind.needs_bucket() || *kind == Kind::GatewayKill));
    }

    #[test]
    fn gray_runs_keep_the_safety_workloads_and_the_default_settings() {
        let all = [quick(&choice()), nightly(&choice()), vec![gray(&choice(), 0)]].concat();
        let (gray, others): (Vec<_>, Vec<_>) = all.into_iter().partition(Spec::is_gray);
        let names: Vec<_> = gray.iter().map(|spec| spec.name.as_str()).collect();
        assert_eq!(names, ["quick-gray", "nightly-gray", "nightly-gray-5", "gray"]);
        assert!(gray.iter().all(|spec| spec.workloads.contains(&Workload::Log) && spec.settings.is_empty()));
        assert!(gray[1..].iter().all(|spec| spec.kinds == Kind::gray()));
        assert!(others.iter().flat_map(|spec| &spec.kinds).all(|kind| Kind::ALL.contains(kind)));
    }

    #[test]
    fn conditions_occur_alone_and_beside_faults_and_batches() {
        let mut specs = quick(&choice());
        specs.retain(|spec| spec.workloads.contains(&Workload::Load));
        let found = specs.iter().map(|spec| (spec.name.as_str(), spec.has_only_conditions(), spec.batch));
        assert_eq!(Vec::from_iter(found), [("quick-conditions", true, 1), ("quick-strain", false, 4)]);
        assert!(!EVERYTHING.iter().any(|kind| kind.is_condition()));
    }

    #[test]
    fn only_the_history_runs_draw_a_history() {
        let mut specs = [quick(&choice()), nightly(&choice())].concat();
        specs.retain(Spec::has_history);
        let names = Vec::from_iter(specs.iter().map(|spec| spec.name.as_str()));
        assert_eq!(names, ["quick-history", "nightly-history", "nightly-history-5"]);
        let source = |seed| Spec { seed, ..specs[0].clone() }.founder().map(|founder| founder.source.name());
        assert_eq!(std::collections::BTreeSet::from_iter((0..50).map(source)).len(), 4);
    }

    #[test]
    fn the_cluster_of_a_drawn_run_has_exactly_its_features() {
        for seed in 0..2000 {
            let spec = drawn(&Choice { seed, ..choice() });
            let (features, plan) = (spec.drawn.unwrap(), spec.plan());
            let options = crate::cluster::Options::new(&spec, &plan, std::path::Path::new(""));
            let access = match (options.gateways, options.floating) {
                (false, false) => Access::Direct,
                (true, false) => Access::Gateway,
                (false, true) => Access::Floating,
                (true, true) => panic!("seed {seed} has gateways and floating addresses"),
            };
            let found = Features {
                history: features.history,
                large: spec.scale.is_some(),
                three_groups: options.three_groups,
                secure: spec.secure,
                access,
                archive: options.recovery,
                tier: options.tier,
                lite: options.lite,
            };
            assert_eq!(found, features);
            assert_eq!(options.founder.map(|founder| founder.source), features.history.source());
            let events = plan.iter().take_while(|fault| fault.kind.is_of_history()).count();
            assert_eq!(events > 0, features.history != History::None);
            assert_eq!(plan[0].kind == Kind::Grow, options.founder.is_some());
            assert!(plan[events..].iter().all(|fault| !fault.kind.is_of_history()));
            assert!(plan.is_sorted_by_key(|fault| fault.at_ms));
            assert!(spec.kinds.iter().all(|kind| plan.iter().any(|fault| fault.kind == *kind)));
        }
    }

    #[test]
    fn one_quick_run_is_secure_unless_all_are() {
        let secure: Vec<_> =
            quick(&choice()).into_iter().filter(|spec| spec.secure).map(|spec| spec.name).collect();
        assert_eq!(secure, ["quick-secure"]);
        assert!(
            quick(&Choice { secure: true, ..choice() })
                .iter()
                .all(|spec| spec.secure && spec.name.ends_with("-secure"))
        );
    }

    #[test]
    fn the_long_commands_have_runs_with_all_features() {
        let soaks = (0..GROUPS.len() as u64).map(|number| soak(&choice(), number)).collect();
        for (mut specs, count) in [(nightly(&choice()), 4), (soaks, 2)] {
            specs.retain(|spec| spec.combined);
            assert_eq!(specs.len(), count);
            assert!(
                specs.iter().all(|spec| spec.secure && spec.floating && spec.has_tier() && !spec.tier_only)
            );
            assert!(specs.iter().any(|spec| spec.kinds.contains(&Kind::Peak)));
            assert!(specs.iter().all(|spec| Workload::GRPC.iter().all(|it| spec.workloads.contains(it))));
        }
    }
}
