//! Adds the standbys to a survey. No name server lists them.

use futures_util::future::join_all;

use crate::client::Session;
use crate::ops::health::finding::Finding;
use crate::ops::health::finding::Severity::Warning;
use crate::ops::health::rules::{REACHABILITY, raft_members};
use crate::ops::health::survey::{BrokerGroup, Member};

/// Returns a finding for each running standby that this host cannot reach. `health` reports those that are down.
pub(super) async fn query(session: &Session, group: &mut BrokerGroup) -> Vec<Finding> {
    let standbys = raft_members(group)
        .iter()
        .filter(|member| member.is_copying() && group.replicas().all(|(_, status)| status.id != member.id))
        .filter_map(|member| Some((member.id, member.client_address.clone()?)));
    let responses =
        join_all(standbys.map(async |(id, address)| (id, Member::query(session, &address).await))).await;
    let mut findings = Vec::new();
    for (id, response) in responses {
        match response {
            Ok(member) => group.standbys.push(member),
            Err(error) => findings.push(Warning.finding(
                REACHABILITY,
                format!("{} n{id}", group.name),
                format!("only the retention settings and locations of the standby were checked: {error:#}"),
                "Run doctor on a host that reaches the standby's client port.",
            )),
        }
    }
    findings
}
