//! Reports what a migration of one broker group would need. It sends only requests that read.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use anyhow::{Context, Result};
use quorate_base::model::migration::ROUTE_WAIT_MS;
use quorate_client::{Peer, request};
use quorate_config::source::{Assessment, Reported, Target};
use quorate_config::{BrokerConfig, Loaded};
use quorate_protocol::remoting::body::{BrokerData, lite_parents, topic_obstacles};
use quorate_protocol::remoting::version;
use tokio::time::sleep;

use super::report::{Report, Size};
use super::{TIMEOUT, clients, is_electable, offsets, reported};
use crate::client::Session;

/// The rate of the copy in the estimate, unless the operator limits it.
const ASSUMED_BYTES_PER_SECOND: u64 = 20 << 20;
/// A new queue costs files, and several round trips to the source.
const QUEUES_PER_SECOND: u64 = 400;
/// Apache RocketMQ can fail GET_BROKER_RUNTIME_INFO until it has sampled its statistics, a second after its start.
const FIRST_STATISTICS: Duration = Duration::from_secs(2);

/// The options of the migration that is planned.
#[derive(Debug)]
pub(crate) struct Options {
    pub(crate) accepted: BTreeSet<String>,
    pub(crate) bytes_per_second: Option<u64>,
    pub(crate) route_wait_seconds: Option<u32>,
}

/// A source that cannot be read is a blocker.
pub(crate) async fn report(session: &Session, group: &BrokerData, options: &Options) -> Report {
    let mut report = Report { group: group.broker_name.clone(), ..Report::default() };
    if let Err(error) = examine(session, group, options, &mut report).await {
        report.blockers.push(format!("cannot check the source: {error:#}"));
    }
    report
}

async fn examine(
    session: &Session,
    group: &BrokerData,
    options: &Options,
    report: &mut Report,
) -> Result<()> {
    let master =
        group.broker_addrs.get(&0).context("it has no master; start it, or wait for its election")?;
    report.master.clone_from(master);
    let source = reported(session, master).await?;
    report.kind = describe(&source, group.broker_addrs.len());
    report.is_migrated = source.release.is_none() && is_electable(&source);
    report.blockers.extend(source.check_release().err());
    if report.is_migrated || !report.blockers.is_empty() {
        return Ok(());
    }
    check_settings(session, group, &source, options, report)?;
    check_members(session, group, &source, report).await?;

    let client = session.security().client();
    let peer = Peer::new(&client, master, TIMEOUT);
    let (topics, groups) = (peer.topics().await?, peer.consumer_groups().await?.subscription_group_table);
    report.blockers.extend(topic_obstacles(&topics));
    if let parents @ [_, ..] = &lite_parents(&topics)[..]
        && source.release.is_some()
    {
        report.clients.push(format!(
            "the lite consumers of these topics would stop at the cutover, because Apache RocketMQ's proxy cannot serve them from \
             Quorate: {}; give them the new replicas' grpcServerPort after the cut",
            parents.join(", ")
        ));
    }
    let offsets = offsets::check(peer, &source, &topics, report).await?;
    clients::check(
        peer,
        &source,
        &Vec::from_iter(groups.keys().filter(|group| !group.is_built_in())),
        report,
    )
    .await?;

    let info = match peer.ask(request::get_broker_runtime_info()).await {
        Err(quorate_client::Error::Rejected { .. }) => {
            sleep(FIRST_STATISTICS).await;
            peer.ask(request::get_broker_runtime_info()).await?
        }
        other => other?,
    };
    // An empty log has the positions -1.
    let position = |key: &str| info.table.get(key).and_then(|text| text.parse::<u64>().ok()).unwrap_or(0);
    let log_bytes = position("commitLogMaxOffset").saturating_sub(position("commitLogMinOffset"));
    let bytes_per_second =
        options.bytes_per_second.filter(|rate| *rate > 0).unwrap_or(ASSUMED_BYTES_PER_SECOND);
    let route_wait = options.route_wait_seconds.map_or(ROUTE_WAIT_MS / 1000, u64::from);
    let queues: u64 =
        topics.topic_config_table.values().map(|config| u64::from(config.write_queue_nums)).sum();
    report.size = Some(Size {
        log_bytes,
        topics: topics.topic_config_table.len(),
        consumer_groups: groups.len(),
        offsets,
        bytes_per_second,
        expected_seconds: log_bytes.div_ceil(bytes_per_second) + queues / QUEUES_PER_SECOND + route_wait,
    });
    Ok(())
}

fn describe(source: &Reported, brokers: usize) -> String {
    let software = source.release.map_or("Quorate".into(), |release| format!("Apache RocketMQ {release}"));
    let mode = match (source.is_on("enableDLegerCommitLog"), source.is_on("enableControllerMode"), brokers) {
        (true, ..) if source.release.is_none() => "Raft",
        (true, ..) => "DLedger",
        (_, true, _) => "controller mode",
        (.., 1) => "single master",
        _ => "master-slave",
    };
    format!("{software}, {mode}")
}

fn check_settings(
    session: &Session,
    group: &BrokerData,
    source: &Reported,
    options: &Options,
    report: &mut Report,
) -> Result<()> {
    let config = Loaded::of(BrokerConfig::default());
    let Assessment { obstacles, required, adopted } =
        source.assess(Target { config: &config, adopted: &BTreeMap::new(), accepted: &options.accepted });
    (report.settings, report.adopted) = (required, adopted);
    report.blockers.extend(obstacles);
    let name_servers = match source.get("namesrvAddr") {
        "" => session.name_servers()?.join(";"),
        configured => configured.to_owned(),
    };
    let identity = [
        ("brokerClusterName", group.cluster.clone()),
        ("brokerName", group.broker_name.clone()),
        ("namesrvAddr", name_servers),
    ];
    report.settings.extend(identity.map(|(key, value)| (key.to_owned(), value)));
    if source.is_on("aclEnable") || source.is_on("authenticationEnabled") {
        let files =
            if source.is_on("authenticationEnabled") { "" } else { ", and a copy of the source's ACL files" };
        report.notes.push(format!("the new replicas also need innerClientAuthenticationCredentials{files}"));
    }
    Ok(())
}

async fn check_members(
    session: &Session,
    group: &BrokerData,
    source: &Reported,
    report: &mut Report,
) -> Result<()> {
    for address in group.broker_addrs.values().filter(|address| **address != report.master) {
        if let Err(error) = reported(session, address).await {
            let list = if is_electable(source) { &mut report.blockers } else { &mut report.notes };
            list.push(format!("{address} cannot be fenced: {error:#}"));
        }
    }
    let responses =
        session.call_each(session.name_servers()?, &request::get_broker_cluster_info(), TIMEOUT).await;
    let mut is_old = false;
    for response in responses {
        match response {
            Ok(response) => is_old |= response.frame.version < version::V5_0_0,
            Err(error) => report.blockers.push(format!("the cut needs every name server: {error:#}")),
        }
    }
    if is_old && source.release.is_none() {
        report.blockers.push(
            "name servers of RocketMQ 4 would keep routing to this source; upgrade or replace them first"
                .into(),
        );
    } else if is_old && source.is_on("autoCreateTopicEnable") {
        report.notes.push(
            "with name servers of RocketMQ 4, each topic that the source creates during the cutover restarts the route wait".into(),
        );
    }
    Ok(())
}
