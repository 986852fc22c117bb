//! Lets the source of a migration serve again after the Raft group is lost for good.

use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::{Context, Result, bail};
use quorate_base::model::migration::{
    BROKER_ID, FENCE, FENCE_MIN_MS, PERMISSION, REGISTRATION_TIMEOUT, UNUSED_ID,
};
use quorate_client::request;
use quorate_config::source::Reported;
use tokio::time::{Instant, sleep};

use super::{TIMEOUT, is_electable, reported};
use crate::client::{LEADER_PATIENCE, Session, statuses_of};

/// A name server drops a dead leader after 120 s, and ignores the source until then.
const ROUTE_TIMEOUT: Duration = Duration::from_secs(150);
const ROUTE_POLL: Duration = Duration::from_secs(1);

/// Lifts the fence of the brokers `sources`, and waits for the route. Returns each broker with its changed settings.
///
/// `replicas` are addresses of the group besides those in the routes. It fails if one of them runs.
pub(crate) async fn unfence(
    session: &Session,
    sources: &[&str],
    replicas: &[String],
) -> Result<Vec<(String, Vec<String>)>> {
    let mut brokers = Vec::new();
    for address in sources {
        brokers.push((*address, reported(session, address).await?));
    }
    let names = BTreeSet::from_iter(brokers.iter().map(|(_, broker)| broker.get("brokerName")));
    let [name] = Vec::from_iter(names)[..] else { bail!("--from must name brokers of one group") };
    let listed = async || {
        anyhow::Ok(
            session.cluster_info().await?.broker_addr_table.remove(name).unwrap_or_default().broker_addrs,
        )
    };
    let mut others =
        Vec::from_iter(listed().await?.into_values().filter(|address| !sources.contains(&address.as_str())));
    others.extend_from_slice(replicas);
    others.extend(
        brokers
            .iter()
            .filter(|(_, it)| it.release.is_none() && is_electable(it))
            .map(|(address, _)| (*address).to_owned()),
    );
    if let Some((address, _)) =
        statuses_of(session, &others, LEADER_PATIENCE).await.iter().find(|(_, status)| status.is_ok())
    {
        bail!(
            "the replica {address} is running, and would fence the source again. Recover its group with mqadmin promoteStandby \
             --force, which keeps the messages since the cut, or stop all its replicas"
        );
    }
    let mut changed = Vec::new();
    for (number, (address, broker)) in (1..).zip(&brokers) {
        let lines = lifted(broker, number);
        if !lines.is_empty() {
            session.ask_within(address, request::update_broker_config(lines.join("\n")), TIMEOUT).await?;
        }
        changed.push(((*address).to_owned(), lines));
    }
    let (master, settings) = (brokers.iter().find(|(_, broker)| broker.get("brokerRole") != "SLAVE"))
        .context("the fence is lifted, but none of these brokers is the master; add it to --from")?;
    let (deadline, permission) = (Instant::now() + ROUTE_TIMEOUT, settings.get(PERMISSION).replace('0', "6"));
    loop {
        // Any update of the permission makes a broker register.
        session
            .ask_within(master, request::update_broker_config(format!("{PERMISSION}={permission}")), TIMEOUT)
            .await?;
        sleep(ROUTE_POLL).await;
        if let Some(routed) = listed().await?.get(&0)
            && reported(session, routed)
                .await
                .is_ok_and(|routed| routed.get("listenPort") == settings.get("listenPort"))
        {
            return Ok(changed);
        }
        if Instant::now() > deadline {
            bail!(
                "the fence is lifted, but the name servers do not route to {master}; check its namesrvAddr and its log"
            );
        }
    }
}

/// Only the lost group knew the original values, so these are the defaults. A slave gets the ID `number`.
fn lifted(broker: &Reported, number: u32) -> Vec<String> {
    let timeout =
        broker.release.and_then(|release| release.default_of(REGISTRATION_TIMEOUT)).unwrap_or("24000");
    let id = if broker.get("brokerRole") == "SLAVE" { number } else { 0 };
    let rules = [
        (FENCE, broker.get(FENCE).parse().is_ok_and(|ms: i64| ms >= FENCE_MIN_MS), "0".to_owned()),
        (PERMISSION, broker.get(PERMISSION) == "0", "6".to_owned()),
        (REGISTRATION_TIMEOUT, broker.get(REGISTRATION_TIMEOUT) == "-1", timeout.to_owned()),
        (BROKER_ID, broker.get(BROKER_ID) == UNUSED_ID, id.to_string()),
    ];
    rules
        .into_iter()
        .filter(|(_, is_fenced, _)| *is_fenced)
        .map(|(key, _, value)| format!("{key}={value}"))
        .collect()
}
