//! Names the clients that are slow to recover when a leader's host fails. docs/develop/failover.md has the measured gaps.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::Result;
use quorate_base::env::Escaped;
use quorate_protocol::remoting::body::DirectClient;
use quorate_protocol::remoting::{Language, version};

use super::rules::Runtime;
use crate::ops::health::finding::{Finding, Severity};
use crate::ops::health::rules::raft_members;
use crate::ops::health::survey::BrokerGroup;

const FAILOVER: &str = "failover";
/// The clients that one note names.
const NAMES_MAX: usize = 20;
const GATEWAY: &str = "Run quorate gateway on the clients' hosts.";
const GATEWAY_OR_FLOATING: &str =
    "Set floatingAddress on every replica, or run quorate gateway on the clients' hosts.";

/// How the replicas keep an address of the group reachable.
#[derive(Default, Clone, Copy)]
pub(crate) struct Protection {
    floats: bool,
    is_balanced: bool,
}

/// What one kind of client has to expect.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Exposure {
    kind: &'static str,
    gap: &'static str,
    remedy: &'static str,
}

/// Returns a note for each kind of unprotected client. `runtimes` is keyed by broker address.
pub(super) fn notes(group: &BrokerGroup, runtimes: &BTreeMap<String, Result<Runtime>>) -> Vec<Finding> {
    // A smaller group cannot replace its leader.
    if raft_members(group).iter().filter(|member| member.voter).count() < 3 {
        return Vec::new();
    }
    let diagnostics = group
        .members
        .iter()
        .filter_map(|member| runtimes.get(&member.address)?.as_ref().ok()?.diagnostics.as_ref());
    let all_have = |key: &str| {
        group.members.iter().all(|member| member.config.get(key).is_some_and(|value| !value.is_empty()))
    };
    let protection =
        Protection { floats: all_have("floatingAddress"), is_balanced: all_have("advertisedLeaderAddress") };
    let stalls = stalls(diagnostics.flat_map(|diagnostics| &diagnostics.direct_clients), protection);
    stalls
        .into_iter()
        .map(|(problem, remedy)| Severity::Note.finding(FAILOVER, &group.name, problem, remedy))
        .collect()
}

/// Returns a problem and its remedy for each kind of unprotected client.
pub(crate) fn stalls<'a>(
    clients: impl Iterator<Item = &'a DirectClient>,
    protection: Protection,
) -> Vec<(String, &'static str)> {
    let mut exposed = BTreeMap::<Exposure, BTreeSet<String>>::new();
    for client in clients {
        if let Some(exposure) = exposure(protection, client) {
            exposed.entry(exposure).or_default().insert(format!(
                "{} at {}",
                Escaped(&client.client_id),
                client.host
            ));
        }
    }
    let stall = |(Exposure { kind, gap, remedy }, clients): (Exposure, BTreeSet<String>)| {
        let mut names: Vec<_> = clients.iter().take(NAMES_MAX).cloned().collect();
        names.extend((clients.len() > NAMES_MAX).then(|| format!("and {} more", clients.len() - NAMES_MAX)));
        (format!("if their broker's host fails, these {kind} clients {gap}: {}", names.join(", ")), remedy)
    };
    exposed.into_iter().map(stall).collect()
}

fn exposure(Protection { floats, is_balanced }: Protection, client: &DirectClient) -> Option<Exposure> {
    let (kind, gap, remedy) = match client.language {
        _ if client.is_grpc && floats => return None,
        _ if client.is_grpc => {
            ("gRPC", "time out until their connection breaks, unless a load balancer resets it", GATEWAY)
        }
        Language::Go if floats || is_balanced => ("Go", "stop consuming for up to 33 s", GATEWAY),
        Language::Go => ("Go", "stop sending and consuming for up to 70 s", GATEWAY),
        _ if floats => return None,
        Language::Java if is_balanced && client.version >= version::V5_0_0 => return None,
        Language::Java if is_balanced => ("Java 4", "stop consuming for about 30 s", GATEWAY),
        Language::Java => ("Java", "stop sending and consuming for up to 80 s", GATEWAY_OR_FLOATING),
        _ if is_balanced => {
            ("remoting", "stop consuming until their pulls time out, typically in 30 s", GATEWAY)
        }
        _ => (
            "remoting",
            "stop until their next route poll and pull timeout, typically 30 to 60 s",
            GATEWAY_OR_FLOATING,
        ),
    };
    // With a stable address, only pending pulls cause a long gap.
    (client.is_grpc || client.is_consumer || !(floats || is_balanced)).then_some(Exposure {
        kind,
        gap,
        remedy,
    })
}
