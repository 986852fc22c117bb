//! The keys of a Raft group: what they must look like, what follows from them, what they risk.

use super::address::is_host_and_port;
use super::broker::{BrokerConfig, FlushDiskType};
use super::schema::Refused;

/// Largest `raftEntryBytesMax`: a request between replicas carries 64 MiB at most, and an entry has a head, too.
const ENTRY_BYTES_MAX: usize = 32 << 20;
/// Longest of the times here, so that a slip of the pen is found.
const TIME_MAX_MS: u64 = 600_000;

/// A member of a Raft group, as `dLegerPeers` names it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RaftPeer {
    /// Its number: 1 for `n1`.
    pub id: u64,
    /// Its Raft port, `host:port`.
    pub address: String,
}

impl BrokerConfig {
    /// Returns the members that `dLegerPeers` names.
    pub fn raft_peers(&self) -> Vec<RaftPeer> {
        parts(self.dleger_peers.as_deref()).filter_map(peer).collect()
    }

    /// Returns this member's number, `dLegerSelfId`.
    pub fn raft_self_id(&self) -> Option<u64> {
        self.dleger_self_id.as_deref().and_then(member)
    }

    /// Returns the numbers of the members that should lead, best first.
    pub fn preferred_leaders(&self) -> Vec<u64> {
        let ids = self.preferred_leader_ids.as_deref().or(self.preferred_leader_id.as_deref());
        parts(ids).filter_map(member).collect()
    }

    /// Returns the Raft port of this member, if the broker is in a group.
    pub fn raft_port(&self) -> Option<u16> {
        let id = self.raft_self_id().filter(|_| self.enable_dleger_commit_log)?;
        let own = self.raft_peers().into_iter().find(|peer| peer.id == id)?;
        own.address.rsplit_once(':')?.1.parse().ok()
    }
}

/// Checks the keys of a broker in a Raft group.
pub(super) fn check(config: &BrokerConfig) -> Result<(), Refused> {
    check_members(config)?;
    check_leaders(config)?;
    check_numbers(config)
}

fn check_members(config: &BrokerConfig) -> Result<(), Refused> {
    if config.dleger_group.is_none() {
        return Err(Refused::Value("dLegerGroup", "expected the name of the Raft group".into()));
    }
    let refused = |reason: String| Err(Refused::Value("dLegerPeers", reason));
    let peers = config.raft_peers();
    if let Some(part) = parts(config.dleger_peers.as_deref()).find(|part| has_several_ports(part)) {
        return refused(format!(
            "{part:?} is not a single member; separate members with a semicolon: n0-host:port;n1-host:port;..."
        ));
    }
    if peers.is_empty() || peers.len() != parts(config.dleger_peers.as_deref()).count() {
        return refused("expected n0-host:port;n1-host:port;...".into());
    }
    for (at, peer) in peers.iter().enumerate() {
        let before = &peers[..at];
        if before.iter().any(|other| other.id == peer.id) {
            return refused(format!("n{} is listed twice; each member needs its own number", peer.id));
        }
        if before.iter().any(|other| other.address == peer.address) {
            return refused(format!("{} is listed twice", peer.address));
        }
    }
    if !config.dleger_self_id.as_deref().is_some_and(|name| is_listed(config, name)) {
        return Err(Refused::Value("dLegerSelfId", format!("expected one of {}", names(config))));
    }
    let port = config.raft_port().unwrap_or_default();
    if port == 0 {
        return refused("expected a port from 1 to 65535".into());
    }
    if config.listen_port != 0 && [config.listen_port, config.fast_listen_port()].contains(&port) {
        let listen_port = config.listen_port;
        return refused(format!(
            "Raft port {port} conflicts with a client port (listenPort={listen_port} and listenPort - 2)"
        ));
    }
    Ok(())
}

fn check_leaders(config: &BrokerConfig) -> Result<(), Refused> {
    let (java, dledger) = (config.preferred_leader_id.as_deref(), config.preferred_leader_ids.as_deref());
    for (key, value) in [("preferredLeaderId", java), ("preferredLeaderIds", dledger)] {
        if !parts(value).all(|name| is_listed(config, name)) {
            return Err(Refused::Value(
                key,
                format!("expected one or more of {}, separated by ;", names(config)),
            ));
        }
    }
    if java.is_some() && dledger.is_some() && java != dledger {
        let reason = "conflicts with its alias preferredLeaderId; set only one of them";
        return Err(Refused::Value("preferredLeaderIds", reason.into()));
    }
    Ok(())
}

fn check_numbers(config: &BrokerConfig) -> Result<(), Refused> {
    let times = [
        ("raftHeartbeatIntervalMs", config.raft_heartbeat_interval_ms, 1),
        ("raftElectionTimeoutMinMs", config.raft_election_timeout_min_ms, 1),
        ("raftElectionTimeoutMaxMs", config.raft_election_timeout_max_ms, 1),
        ("raftOffsetCommitIntervalMs", config.raft_offset_commit_interval_ms, 1),
        ("raftLeaderWaitMs", config.raft_leader_wait_ms, 0),
        ("raftLeaveWaitMs", config.raft_leave_wait_ms, 0),
    ];
    for (key, value, least) in times {
        if !(least..=TIME_MAX_MS).contains(&value) {
            return Err(Refused::Value(key, format!("expected {least} to {TIME_MAX_MS} ms")));
        }
    }
    let (heartbeat, shortest) = (config.raft_heartbeat_interval_ms, config.raft_election_timeout_min_ms);
    if shortest <= 2 * heartbeat {
        let reason = format!(
            "must be more than twice raftHeartbeatIntervalMs ({heartbeat}), so that one late heartbeat does not \
             start an election"
        );
        return Err(Refused::Value("raftElectionTimeoutMinMs", reason));
    }
    if config.raft_election_timeout_max_ms < 2 * shortest {
        let reason =
            format!("must be at least twice raftElectionTimeoutMinMs ({shortest}) to avoid split votes");
        return Err(Refused::Value("raftElectionTimeoutMaxMs", reason));
    }
    let counts = [
        ("raftEntryBytesMax", config.raft_entry_bytes_max, 1_024, ENTRY_BYTES_MAX),
        ("raftEntriesInFlightMax", config.raft_entries_in_flight_max, 1, 1_024),
    ];
    for (key, value, least, most) in counts {
        if !(least..=most).contains(&value) {
            return Err(Refused::Value(key, format!("expected a number from {least} to {most}")));
        }
    }
    Ok(())
}

/// Fills in what is different in a Raft group.
pub(super) fn resolve(config: &mut BrokerConfig, is_set: &dyn Fn(&str) -> bool) {
    config.broker_id = -1;
    config.broker_role = BrokerConfig::default().broker_role;
    if !is_set("slaveReadEnable") {
        config.slave_read_enable = true;
    }
    if config.raft_bind_address.is_empty() {
        // With a loopback default, `dLegerPeers` can name another loopback address than `brokerIP1`.
        let is_derived = !is_set("bindAddress") && !super::is_any_host(&config.bind_address);
        let own = config.raft_peers().into_iter().find(|peer| Some(peer.id) == config.raft_self_id());
        let own = own.and_then(|peer| super::listeners::loopback(peer.address.rsplit_once(':')?.0));
        config.raft_bind_address =
            own.filter(|_| is_derived).map_or_else(|| config.bind_address.clone(), |ip| ip.to_string());
    }
    // An entry stands in one file of the log.
    let half = usize::try_from(config.mapped_file_size_commit_log / 2).unwrap_or(usize::MAX);
    config.raft_entry_bytes_max = config.raft_entry_bytes_max.min(half);
}

/// Returns what an operator of a Raft group should know about settings that are legal.
pub(super) fn risks(config: &BrokerConfig) -> Vec<String> {
    let mut risks = Vec::new();
    if config.flush_disk_type == FlushDiskType::AsyncFlush {
        risks.push(
            "flushDiskType=ASYNC_FLUSH in a Raft group: messages are acknowledged before fsync, so the most \
             recent ones can be lost if a majority of the machines crash or lose power at the same time; use \
             SYNC_FLUSH, the default, to prevent this"
                .to_owned(),
        );
    }
    if config.store_path_dledger_commit_log.is_some() {
        let path = config.store_path_commit_log.display();
        risks.push(format!(
            "storePathDLedgerCommitLog is ignored: the Raft log is in storePathCommitLog ({path})"
        ));
    }
    if config.raft_peers().len() == 2 {
        risks.push(
            "dLegerPeers lists two members: the group is unavailable if either fails; use three members to \
             tolerate one failure"
                .into(),
        );
    }
    risks.extend(address_of_another(config));
    risks
}

/// Returns the warning for a file that was copied from another member, and has only one of the two keys changed.
fn address_of_another(config: &BrokerConfig) -> Option<String> {
    let (id, ip) = (config.raft_self_id()?, config.broker_ip1.trim_matches(['[', ']']));
    let mut at_ip = config.raft_peers();
    at_ip.retain(|peer| {
        peer.address.rsplit_once(':').is_some_and(|(host, _)| host.trim_matches(['[', ']']) == ip)
    });
    let other = at_ip.first().filter(|_| at_ip.iter().all(|peer| peer.id != id))?.id;
    Some(format!(
        "brokerIP1={ip} is the host of n{other} in dLegerPeers, but dLegerSelfId names n{id}; correct one of the two keys, \
         or this replica advertises the address of n{other}"
    ))
}

/// Returns the parts of a list with `;` between them.
fn parts(list: Option<&str>) -> impl Iterator<Item = &str> {
    list.unwrap_or_default().split(';').map(str::trim).filter(|part| !part.is_empty())
}

/// Returns the number of a member such as `n1`, or `None` if it is malformed. As in Apache RocketMQ, the first character is arbitrary.
fn member(name: &str) -> Option<u64> {
    let digits = name.trim().strip_prefix(|first: char| first.is_ascii_alphanumeric())?;
    digits.bytes().all(|byte| byte.is_ascii_digit()).then(|| digits.parse::<u32>().ok().map(u64::from))?
}

/// Returns one of `dLegerPeers`, or `None` if it is malformed.
fn peer(text: &str) -> Option<RaftPeer> {
    let (name, address) = text.split_once('-')?;
    let address = address.trim();
    let id = member(name)?;
    let is_valid = is_host_and_port(address) && !has_several_ports(address);
    is_valid.then(|| RaftPeer { id, address: address.to_owned() })
}

/// Returns whether `text` has more than one colon outside the brackets of an IPv6 address.
fn has_several_ports(text: &str) -> bool {
    let outside_brackets = text.split(['[', ']']).step_by(2);
    outside_brackets.flat_map(|part| part.matches(':')).count() > 1
}

/// Returns whether a key is the start of a member, such as `n1-host`: a line break in `dLegerPeers` makes it a key.
pub(super) fn is_stray_member(key: &str, own_id: &str) -> bool {
    let is_member =
        |name: &str| member(name).is_some() && (name.starts_with('n') || name.get(..1) == own_id.get(..1));
    key.trim_start_matches([';', ',']).split_once('-').is_some_and(|(name, _)| is_member(name))
}

/// Returns whether two values of `dLegerPeers` were meant to add up: the later one has none of the earlier one's members.
pub(super) fn drops_members(earlier: &str, later: &str) -> bool {
    let ids = |list| parts(Some(list)).filter_map(peer).map(|peer| peer.id).collect::<Vec<_>>();
    let (earlier, later) = (ids(earlier), ids(later));
    !earlier.is_empty() && earlier.iter().all(|id| !later.contains(id))
}

/// Returns the names of the members as `dLegerPeers` spells them.
fn listed(config: &BrokerConfig) -> impl Iterator<Item = &str> {
    parts(config.dleger_peers.as_deref()).filter_map(|part| Some(part.split_once('-')?.0.trim()))
}

fn is_listed(config: &BrokerConfig, name: &str) -> bool {
    listed(config).any(|listed| member(listed) == member(name) && listed.get(..1) == name.get(..1))
}

fn names(config: &BrokerConfig) -> String {
    listed(config).collect::<Vec<_>>().join(", ")
}
