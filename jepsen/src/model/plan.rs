//! What is to go wrong, and when: drawn from a seed, stored, and repeated by `replay`.

use serde::{Deserialize, Serialize};

use super::contract::peak;

/// How long the loss lasts under which no leader may be lost.
pub(crate) const LIGHT_LOSS_MS: u64 = 600_000;

/// What goes wrong.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Kind {
    // Processes.
    Kill,
    Stop,
    Pause,
    NamesrvKill,
    /// The gateways are killed. In a run with this fault, the producers and the Java consumers use gateways.
    GatewayKill,
    // Ways that are cut.
    Halves,
    LeaderMinority,
    LeaderMajority,
    Ring,
    Bridge,
    OneWayIn,
    OneWayOut,
    FromClients,
    FromNamesrvs,
    Refuse,
    DropResponse,
    // Ways that are bad.
    Loss,
    Delay,
    Duplicate,
    Reorder,
    SlowLink,
    LightLoss,
    // Wall clocks.
    ClockJump,
    ClockSkew,
    ClockStrobe,
    // Disks.
    Power,
    IoError,
    SyncError,
    DiskFull,
    SlowDisk,
    HungDisk,
    // Files.
    FlipBit,
    Truncate,
    ZeroPage,
    DeleteIndex,
    Wipe,
    /// A bit flips in a record of the running leader.
    CorruptRecord,
    /// A bit flips in a ConsumeQueue entry of a replica that then leads.
    CorruptQueue,
    /// A store that was replaced returns while the up-to-date replicas are down.
    StaleStore,
    /// A replica returns on an earlier copy of its own store while the up-to-date replicas are down.
    OldImage,
    // Retention.
    /// The disk of a replica that then leads passes the ratio that forces deletion.
    RetentionDisk,
    /// The clock of a replica that then leads jumps past the retention time.
    RetentionClock,
    /// Another program's file takes all disks to the usage of [`Self::RetentionDisk`].
    ForeignFile,
    /// All replicas are killed, and start with clocks that are past the retention time. To them, it is a long outage.
    ClockRestart,
    /// The Java consumers stop, and the transactional producer cannot decide.
    ApplicationOutage,
    // Limits.
    Memory,
    Files,
    Cpu,
    // What operators do.
    Transfer,
    Membership,
    RollingRestart,
    /// A pair's slave is started again as the master.
    Promote,
    // Load.
    Segments,
    // Conditions, which a healthy group must tolerate.
    /// Retrying producers offer ten times what the links between the replicas carry.
    Peak,
    /// The replicas are far apart, and busy.
    Distance,
    /// Seconds pass between two writes.
    Idle,
    IdleDistance,
    /// Bursts of the largest messages, between small ones.
    MixedSizes,
    // The bucket. A run with one of these has an archive and a standby, and ends with restores and a promotion, unless it is
    // `tier_only`.
    BucketDown,
    BucketSlow,
    /// Requests arrive, but their responses do not.
    BucketLostResponse,
    /// Objects of the tier are deleted, and later restored. A run with this fault or the next has a tier.
    ObjectMissing,
    /// Bits flip in objects of the tier, which are later restored.
    ObjectCorrupt,
    // A group's history. In a run with one of these, the seed also decides how the group begins.
    /// The other replicas join a group that began with one member. It starts the plan of such a group.
    Grow,
    /// The group has one voter for a while.
    Shrink,
    ForcedPromotion,
    /// A replica loses its disk, and the leader fails while it copies the log. The next two differ in the command that admits it.
    Rejoin,
    /// `removePeer` and `addPeer`, with the same ID and address.
    ReAdd,
    JoinGroup,
    /// A replica loses a segment, and the leader fails while it rebuilds its log.
    Rebuild,
    // Only in gray failure runs.
    /// Idle client connections exceed a low open file limit.
    IdleConnections,
    /// The open file limit is below the number of open files.
    NoFiles,
    /// The leader has a CPU limit.
    SlowLeader,
    /// All replicas have the same CPU limit, and receive many large messages.
    SlowGroup,
    RefuseClients,
    /// The leader is isolated from clients, gateways and name servers.
    FromOutside,
    NoDnsKill,
    NoDnsTransfer,
    StaleDnsKill,
    StaleDnsTransfer,
    SwappedAddresses,
    StalledConsumers,
}

impl Kind {
    /// The faults of runs in which faults overlap.
    pub(crate) const ALL: [Self; 69] = [
        Self::Kill,
        Self::Stop,
        Self::Pause,
        Self::NamesrvKill,
        Self::Halves,
        Self::LeaderMinority,
        Self::LeaderMajority,
        Self::Ring,
        Self::Bridge,
        Self::OneWayIn,
        Self::OneWayOut,
        Self::FromClients,
        Self::FromNamesrvs,
        Self::Refuse,
        Self::DropResponse,
        Self::Loss,
        Self::Delay,
        Self::Duplicate,
        Self::Reorder,
        Self::SlowLink,
        Self::ClockJump,
        Self::ClockSkew,
        Self::ClockStrobe,
        Self::Power,
        Self::IoError,
        Self::SyncError,
        Self::DiskFull,
        Self::SlowDisk,
        Self::HungDisk,
        Self::FlipBit,
        Self::Truncate,
        Self::ZeroPage,
        Self::DeleteIndex,
        Self::Wipe,
        Self::CorruptRecord,
        Self::CorruptQueue,
        Self::StaleStore,
        Self::OldImage,
        Self::RetentionDisk,
        Self::RetentionClock,
        Self::Memory,
        Self::Files,
        Self::Cpu,
        Self::Transfer,
        Self::Membership,
        Self::RollingRestart,
        Self::Segments,
        // Runs of their own.
        Self::ForeignFile,
        Self::ClockRestart,
        Self::ApplicationOutage,
        Self::Peak,
        Self::Distance,
        Self::Idle,
        Self::IdleDistance,
        Self::MixedSizes,
        Self::GatewayKill,
        Self::LightLoss,
        Self::BucketDown,
        Self::BucketSlow,
        Self::BucketLostResponse,
        Self::ObjectMissing,
        Self::ObjectCorrupt,
        Self::Shrink,
        Self::ForcedPromotion,
        Self::Rejoin,
        Self::ReAdd,
        Self::JoinGroup,
        Self::Rebuild,
        // Of pairs only.
        Self::Promote,
    ];

    /// The faults of gray failure runs, with their rows in the table of gaps.
    pub(crate) const GRAY: [(Self, &str); 19] = [
        (Self::Kill, "Leader killed"),
        (Self::Pause, "Leader frozen"),
        (Self::HungDisk, "Leader's disk hangs"),
        (Self::IoError, "Leader's disk fails"),
        (Self::IdleConnections, "Idle connections exceed the leader's open file limit"),
        (Self::NoFiles, "Leader cannot open any file"),
        (Self::Memory, "Leader out of memory"),
        (Self::SlowLeader, "Leader limited to 2 to 10% of a core"),
        (Self::SlowGroup, "Every replica limited to 20% of a core, with large messages"),
        (Self::FromClients, "Packets between gateway and leader dropped"),
        (Self::RefuseClients, "Connections between gateway and leader reset"),
        (Self::FromNamesrvs, "Leader isolated from the name servers"),
        (Self::FromOutside, "Leader isolated from clients, gateways and name servers"),
        (Self::NoDnsKill, "DNS down, leader killed"),
        (Self::NoDnsTransfer, "DNS down, leadership transferred"),
        (Self::StaleDnsKill, "DNS stale, leader killed"),
        (Self::StaleDnsTransfer, "DNS stale, leadership transferred"),
        (Self::SwappedAddresses, "Replicas restart at each other's addresses; gap after the DNS update"),
        (Self::StalledConsumers, "Other consumers of the gateway stop reading"),
    ];

    pub(crate) const CONDITIONS: [Self; 5] =
        [Self::Peak, Self::Distance, Self::Idle, Self::IdleDistance, Self::MixedSizes];

    pub(crate) fn is_condition(self) -> bool {
        Self::CONDITIONS.contains(&self)
    }

    pub(crate) const HISTORY: [Self; 6] =
        [Self::Shrink, Self::ForcedPromotion, Self::Rejoin, Self::ReAdd, Self::JoinGroup, Self::Rebuild];

    pub(crate) fn is_of_history(self) -> bool {
        self == Self::Grow || Self::HISTORY.contains(&self)
    }

    /// Whether the group has one voter for a while.
    fn leaves_one_voter(self) -> bool {
        matches!(self, Self::Grow | Self::Shrink | Self::ForcedPromotion)
    }

    pub(crate) fn gray() -> Vec<Self> {
        Self::GRAY.map(|(kind, _)| kind).to_vec()
    }

    /// Whether it can hit a master and its slave.
    pub(crate) fn fits_pair(self) -> bool {
        use Kind::*;
        !matches!(
            self,
            LeaderMinority
                | LeaderMajority
                | Ring
                | Bridge
                | LightLoss
                | FlipBit
                | Truncate
                | ZeroPage
                | Transfer
                | Membership
                | RollingRestart
                | DeleteIndex
                | Segments
                | GatewayKill
        ) && !self.needs_log()
            && !self.needs_groups()
            && !self.is_condition()
            && !self.is_of_history()
            && !self.needs_bucket()
    }

    pub(crate) fn needs_bucket(self) -> bool {
        matches!(self, Self::BucketDown | Self::BucketSlow | Self::BucketLostResponse) || self.needs_tier()
    }

    pub(crate) fn needs_tier(self) -> bool {
        matches!(self, Self::ObjectMissing | Self::ObjectCorrupt)
    }

    /// Whether it is judged by the messages of the `log` workload.
    pub(crate) fn needs_log(self) -> bool {
        use Kind::*;
        matches!(self, CorruptRecord | CorruptQueue | StaleStore | OldImage | RetentionDisk | RetentionClock)
    }

    /// Whether it is judged by the `groups` workload.
    pub(crate) fn needs_groups(self) -> bool {
        matches!(self, Self::ForeignFile | Self::ClockRestart | Self::ApplicationOutage)
    }

    /// Whether it makes segments expire.
    pub(crate) fn expires_segments(self) -> bool {
        matches!(self, Self::RetentionClock | Self::ClockRestart)
    }

    /// Whether it makes its victims want to delete segments.
    pub(crate) fn urges_deletion(self) -> bool {
        matches!(self, Self::DiskFull | Self::RetentionDisk | Self::ForeignFile) || self.expires_segments()
    }

    /// Whether two faults of this kind cannot overlap, and each takes as long as the group needs to recover.
    pub(crate) fn is_exclusive(self) -> bool {
        use Kind::*;
        matches!(self, FlipBit | Truncate | ZeroPage | DeleteIndex | Wipe | Membership | RollingRestart)
            || self.needs_log()
            || self.needs_tier()
            || self.urges_deletion()
    }

    /// The name that `--nemesis` and reports use.
    pub(crate) fn name(self) -> String {
        serde_json::to_value(self).ok().and_then(|name| name.as_str().map(str::to_owned)).unwrap_or_default()
    }

    pub(crate) fn parse(text: &str) -> Option<Self> {
        Self::ALL.into_iter().chain(Self::gray()).find(|kind| kind.name() == text)
    }

    /// Whether it needs replicas with disks of their own.
    pub(crate) fn needs_disks(self) -> bool {
        use Kind::*;
        matches!(self, Power | IoError | DiskFull | SlowDisk | HungDisk | RetentionDisk | ForeignFile)
    }

    /// Whether it needs replicas whose wall clocks can be set.
    pub(crate) fn needs_clocks(self) -> bool {
        matches!(self, Self::ClockJump | Self::ClockSkew | Self::ClockStrobe) || self.expires_segments()
    }

    /// Whether it is the group's, whoever leads, and not that of some replicas.
    pub(crate) fn is_of_the_group(self) -> bool {
        use Kind::*;
        matches!(
            self,
            NamesrvKill
                | GatewayKill
                | LeaderMajority
                | Ring
                | Bridge
                | FromNamesrvs
                | Duplicate
                | LightLoss
                | Membership
                | RollingRestart
                | Segments
        ) || self.needs_bucket()
    }

    /// Whether it needs five voters.
    pub(crate) fn needs_five(self) -> bool {
        matches!(self, Self::Ring)
    }

    fn lane(self) -> Lane {
        match self {
            _ if self.is_condition() => Lane::Conditions,
            _ if self.is_of_processes() => Lane::Processes,
            _ => Lane::Others,
        }
    }

    /// Whether it takes the whole time that it is given, so that nothing of its kind fits beside it.
    fn is_of_processes(self) -> bool {
        use Kind::*;
        !matches!(
            self,
            Halves
                | LeaderMinority
                | LeaderMajority
                | Ring
                | Bridge
                | OneWayIn
                | OneWayOut
                | FromClients
                | FromNamesrvs
                | Refuse
                | DropResponse
                | Loss
                | Delay
                | Duplicate
                | Reorder
                | SlowLink
                | LightLoss
                | NamesrvKill
                | GatewayKill
                | Segments
                | Transfer
                | ApplicationOutage
        ) && !self.needs_bucket()
    }

    /// Whom it may hit, each as likely as it stands there often.
    fn targets(self) -> &'static [Target] {
        use Kind::*;
        use Target::*;
        match self {
            Kill | Power => &[Leader, Leader, Leader, Follower, Follower, Minority, Majority, All],
            Pause => &[Leader, Leader, Leader, Follower, Minority, Majority],
            Stop | IoError | SyncError | SlowDisk | Memory | Files | Cpu | OneWayIn | OneWayOut | Refuse
            | DropResponse | SlowLink | HungDisk => &[Leader, Leader, Follower],
            DiskFull => &[Leader, Follower, Follower, All],
            ClockJump | ClockSkew | ClockStrobe => &[Leader, Follower, Minority, All],
            FromClients | FromNamesrvs => &[Leader, Follower],
            FlipBit | Truncate | ZeroPage | DeleteIndex | Wipe => &[Leader, Follower],
            CorruptRecord => &[Leader],
            ForeignFile | ClockRestart => &[All],
            // `Any` is a gateway in a run without other faults.
            Peak => &[Leader, Leader, Follower, Any],
            CorruptQueue | RetentionDisk | RetentionClock => &[Follower, Follower, Leader],
            _ => &[Any],
        }
    }

    /// How long it lasts, in milliseconds: least and most.
    fn lasts_ms(self) -> (u64, u64) {
        use Kind::*;
        match self {
            DropResponse => (100, 600),
            GatewayKill => (100, 1_500),
            LightLoss => (LIGHT_LOSS_MS, LIGHT_LOSS_MS),
            Transfer | Segments | RollingRestart | Membership => (500, 1_000),
            Loss | Delay | Duplicate | Reorder | SlowLink | SlowDisk | Cpu | Memory | ClockSkew => {
                (8_000, 14_000)
            }
            CorruptRecord | CorruptQueue => (1_000, 2_000),
            // Long enough for a checkpoint and a deletion, or for an election.
            RetentionDisk | RetentionClock | StaleStore | OldImage | ForeignFile | ClockRestart => {
                (7_000, 10_000)
            }
            // Longer than Apache RocketMQ's 15 checks of a transaction.
            ApplicationOutage => (22_000, 26_000),
            ObjectMissing | ObjectCorrupt => (3_000, 8_000),
            HungDisk => (3_000, 14_000),
            Peak => (peak::END.as_secs() * 1000, peak::END.as_secs() * 1000),
            FromNamesrvs | Distance | IdleDistance | MixedSizes => (10_000, 14_000),
            Pause | IoError | SyncError | Halves | LeaderMinority | LeaderMajority => (2_000, 12_000),
            _ => (1_000, 8_000),
        }
    }
}

/// The faults of one lane follow each other, and overlap those of the other lanes.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Lane {
    /// Processes, disks and files.
    Processes,
    Others,
    Conditions,
}

/// Whom a fault hits. Who that is turns out when it begins.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Target {
    Leader,
    Follower,
    /// As many as the group can do without; the leader may be among them.
    Minority,
    /// One more.
    Majority,
    All,
    /// The fault itself says.
    Any,
}

/// One fault.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) struct Fault {
    /// When it begins, counted from the first one.
    pub(crate) at_ms: u64,
    /// How long it lasts.
    pub(crate) for_ms: u64,
    pub(crate) kind: Kind,
    pub(crate) target: Target,
    /// For everything else that it draws: who exactly, how much, where.
    pub(crate) seed: u64,
}

/// Draws faults for each [`Lane`]. Each kind has a turn, however short the time is.
pub(crate) fn draw(kinds: &[Kind], length_ms: u64, seed: u64) -> Vec<Fault> {
    let mut random = fastrand::Rng::with_seed(seed);
    let mut faults = Vec::new();
    for lane in [Lane::Processes, Lane::Others, Lane::Conditions] {
        let mut all: Vec<_> = kinds.iter().copied().filter(|kind| kind.lane() == lane).collect();
        if all.is_empty() {
            continue;
        }
        let mut at_ms = random.u64(..2_000);
        'lane: for round in 0.. {
            random.shuffle(&mut all);
            for kind in &all {
                let (least, most) = kind.lasts_ms();
                let target = *random.choice(kind.targets()).expect("a target");
                let for_ms = random.u64(least..=most);
                if round > 0 && at_ms + for_ms > length_ms {
                    break 'lane;
                }
                faults.push(Fault { at_ms, for_ms, kind: *kind, target, seed: random.u64(..) });
                // Time to recover from the worst, or hardly any.
                let pause =
                    if random.u8(..4) == 0 { random.u64(200..1_500) } else { random.u64(2_000..6_000) };
                at_ms += for_ms + pause;
            }
        }
    }
    faults.sort_by_key(|fault| fault.at_ms);
    limit_bursts(&mut faults);
    faults
}

/// Thins out the `segments` faults evenly. Each adds 8 MB that every later repair and rejoin must read.
fn limit_bursts(faults: &mut Vec<Fault>) {
    const BURSTS_MAX: usize = 16;
    let step = faults.iter().filter(|fault| fault.kind == Kind::Segments).count().div_ceil(BURSTS_MAX);
    let mut turns = (0..step).cycle();
    faults.retain(|fault| fault.kind != Kind::Segments || turns.next() == Some(0));
}

/// Draws the faults of a run with a tier. Each bucket fault first occurs alone, which shows whether sends depend on the bucket.
/// The overlapping faults of [`draw`] follow.
pub(crate) fn draw_tier(kinds: &[Kind], length_ms: u64, seed: u64) -> Vec<Fault> {
    const ALONE_MS: u64 = 6_000;
    const TURN_MS: u64 = ALONE_MS + 1_500;
    let mut random = fastrand::Rng::with_seed(!seed);
    let mut alone: Vec<_> = kinds.iter().copied().filter(|kind| kind.needs_bucket()).collect();
    random.shuffle(&mut alone);
    let shift_ms = alone.len() as u64 * TURN_MS;
    let alone = alone.into_iter().zip(0..).map(|(kind, turn)| Fault {
        at_ms: turn * TURN_MS,
        for_ms: ALONE_MS,
        kind,
        target: Target::Any,
        seed: random.u64(..),
    });
    let overlapping = draw(kinds, length_ms.saturating_sub(shift_ms), seed);
    alone
        .chain(overlapping.into_iter().map(|fault| Fault { at_ms: fault.at_ms + shift_ms, ..fault }))
        .collect()
}

/// Draws gray failures: they hit the leader, do not overlap, and last at least twice the liveness deadline. Each kind has a
/// turn, however short the time is. The start times are estimates, because each fault waits for a healthy group.
pub(crate) fn draw_gray(kinds: &[Kind], length_ms: u64, seed: u64) -> Vec<Fault> {
    const RECOVERY_MS: u64 = 2_000;
    let mut random = fastrand::Rng::with_seed(seed);
    let (mut kinds, mut faults, mut at_ms) = (kinds.to_vec(), Vec::new(), 0);
    while !kinds.is_empty() {
        random.shuffle(&mut kinds);
        for kind in kinds.iter().copied() {
            let for_ms = random.u64(10_000..=12_000);
            if faults.len() >= kinds.len() && at_ms + for_ms > length_ms {
                return faults;
            }
            let target = match kind {
                Kind::SlowGroup | Kind::SwappedAddresses => Target::All,
                Kind::StalledConsumers => Target::Any,
                _ => Target::Leader,
            };
            faults.push(Fault { at_ms, for_ms, kind, target, seed: random.u64(..) });
            at_ms += for_ms + RECOVERY_MS;
        }
    }
    faults
}

/// Draws a group's history. Its events do not overlap, and each kind has a turn, however short the time is. The first event
/// leaves the group with one voter, so that every copy of the log passes such a period. The start times are estimates.
pub(crate) fn draw_history(kinds: &[Kind], begins_alone: bool, length_ms: u64, seed: u64) -> Vec<Fault> {
    const TURN_MS: u64 = 10_000;
    let mut random = fastrand::Rng::with_seed(seed);
    let mut events = Vec::from_iter(begins_alone.then_some(Kind::Grow));
    let turns = (events.len() + kinds.len()).max(usize::try_from(length_ms / TURN_MS).unwrap_or(0));
    let mut round = kinds.to_vec();
    while events.len() < turns && !round.is_empty() {
        random.shuffle(&mut round);
        events.extend(&round);
    }
    events.truncate(turns);
    match events.iter().position(|kind| kind.leaves_one_voter()) {
        Some(first) => events.swap(0, first),
        None if events.is_empty() => {}
        None => events.insert(0, Kind::Shrink),
    }
    let fault = |(kind, turn): (Kind, u64)| {
        // Longer than the timeout of a send, so that producers move on from the failed leader.
        let for_ms = random.u64(3_500..=5_000);
        Fault { at_ms: turn * TURN_MS, for_ms, kind, target: Target::Any, seed: random.u64(..) }
    };
    events.into_iter().zip(0..).map(fault).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::model::contract::DEADLINE;

    #[test]
    fn a_long_plan_has_few_bursts_and_spreads_them() {
        use Kind::*;
        let mut faults =
            draw(&[FlipBit, Truncate, ZeroPage, DeleteIndex, Wipe, Segments], 480_000, 487_809_762);
        faults.retain(|fault| fault.kind == Segments);
        assert_eq!(faults.len(), 16);
        assert!(faults[15].at_ms > 420_000);
    }

    #[test]
    fn gray_failures_outlast_the_deadline_and_do_not_overlap() {
        let faults = draw_gray(&Kind::gray(), 600_000, 7);
        assert_eq!(faults, draw_gray(&Kind::gray(), 600_000, 7));
        assert_ne!(faults, draw_gray(&Kind::gray(), 600_000, 8));
        assert!(faults.iter().all(|fault| u128::from(fault.for_ms) >= 2 * DEADLINE.as_millis()));
        assert!(faults.windows(2).all(|pair| pair[0].at_ms + pair[0].for_ms < pair[1].at_ms));
        let last = faults.last().unwrap();
        assert!((585_000..=600_000).contains(&(last.at_ms + last.for_ms)));
        assert!(faults.iter().all(|fault| fault.kind != Kind::Kill || fault.target == Target::Leader));
    }

    #[test]
    fn the_shortest_gray_plan_has_each_kind_once() {
        let faults = draw_gray(&Kind::gray(), 0, 1);
        assert_eq!(faults.len(), Kind::GRAY.len());
        for kind in Kind::gray() {
            assert_eq!(Kind::parse(&kind.name()), Some(kind));
            assert!(faults.iter().any(|fault| fault.kind == kind), "{kind:?}");
        }
        assert_eq!(draw_gray(&[], 60_000, 1), []);
    }

    #[test]
    fn a_seed_gives_the_same_faults_and_each_kind_has_a_name() {
        for kind in Kind::ALL {
            assert_eq!(Kind::parse(&kind.name()), Some(kind));
        }
        let one = draw(&Kind::ALL, 600_000, 7);
        assert_eq!(one, draw(&Kind::ALL, 600_000, 7));
        assert_ne!(one, draw(&Kind::ALL, 600_000, 8));
        let text = serde_json::to_string(&one).unwrap();
        assert_eq!(serde_json::from_str::<Vec<Fault>>(&text).unwrap(), one);
    }

    #[test]
    fn a_tier_plan_starts_with_each_bucket_fault_alone() {
        let faults = draw_tier(&[Kind::Kill, Kind::BucketDown, Kind::ObjectMissing], 0, 1);
        assert_eq!(faults.len(), 5);
        assert!(
            faults[..2].iter().all(|fault| fault.kind.needs_bucket()) && faults[0].kind != faults[1].kind
        );
        assert!(faults[..3].windows(2).all(|pair| pair[0].at_ms + pair[0].for_ms < pair[1].at_ms));
    }

    #[test]
    fn a_history_has_each_kind_and_starts_with_one_voter() {
        for seed in 0..100 {
            let (begins_alone, length_ms) = (seed % 2 == 0, seed % 3 * 100_000);
            let faults = draw_history(&Kind::HISTORY, begins_alone, length_ms, seed);
            assert!(faults[0].kind.leaves_one_voter());
            assert_eq!(faults[0].kind == Kind::Grow, begins_alone);
            assert!(faults[1..].iter().all(|fault| fault.kind != Kind::Grow));
            assert!(Kind::HISTORY.iter().all(|kind| faults.iter().any(|fault| fault.kind == *kind)));
            assert!(faults.len() as u64 >= length_ms / 10_000);
            assert!(draw_history(&[Kind::Rejoin], begins_alone, 0, seed)[0].kind.leaves_one_voter());
        }
    }

    #[test]
    fn a_plan_of_release_0_1_0_loads() {
        let text = r#"[{"at-ms": 5, "for-ms": 9, "kind": "disk-full", "target": "all", "seed": 1}]"#;
        let fault = Fault { at_ms: 5, for_ms: 9, kind: Kind::DiskFull, target: Target::All, seed: 1 };
        assert_eq!(serde_json::from_str::<Vec<Fault>>(text).unwrap(), [fault]);
    }

    #[test]
    fn every_kind_has_its_turn_if_there_is_time() {
        let faults = draw(&Kind::ALL, 7_200_000, 1);
        for kind in Kind::ALL {
            assert!(faults.iter().any(|fault| fault.kind == kind), "{kind:?}");
        }
        assert!(faults.iter().all(|fault| fault.at_ms + fault.for_ms <= 7_200_000));
    }
}
