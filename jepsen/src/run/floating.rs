//! The final check of a run with floating addresses.

use std::time::Duration;

use anyhow::Result;
use quorate_protocol::remoting::body::RaftStatus;
use quorate_protocol::remoting::{Command, RequestCode};

use super::context::Tally;
use crate::client::{Answer, Caller};
use crate::cluster::{Cluster, HEALTH_LIMIT, poll, printed_since};

const CALL_TIMEOUT: Duration = Duration::from_secs(1);

/// Requires that addresses have moved, and that each is back at its owner alone.
pub(super) async fn check(cluster: &Cluster, tally: &mut Tally) -> Result<()> {
    let (caller, voters) = (Caller::new(), 0..cluster.options.nodes);
    for (group, node) in cluster.groups().flat_map(|group| voters.clone().map(move |node| (group, node))) {
        let address = group.layout.advertised_address(node);
        let what = format!("n{node} to respond at {address}, and to hold no other address");
        let returned = poll(&what, HEALTH_LIMIT, async || {
            let request = Command::request(RequestCode::GetRaftStatus);
            let Answer::Done(response) = caller.call(&address, request, CALL_TIMEOUT, &[]).await else {
                return None;
            };
            let floating =
                response.json::<RaftStatus>().ok().filter(|status| status.id == node as u64)?.floating?;
            (floating.conflict.is_none() && floating.held == [floating.address]).then_some(())
        });
        if let Err(error) = returned.await {
            tally.findings.add("address astray", format!("{error:#}"));
        }
    }
    let logs = voters.map(|node| printed_since(cluster.brokers.log(node), 0));
    let takeovers: usize = logs.map(|log| log.matches("taking over a floating address").count()).sum();
    if takeovers == 0 {
        tally.not_covered.push("no floating address was taken over".to_owned());
    }
    tally.count("takeovers", takeovers)
}
