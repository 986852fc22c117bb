//! Runs the health checks, and looks for risks that do not affect clients yet.

mod drift;
pub(super) mod failover;
mod lag;
mod passwords;
mod placement;
mod rules;
mod security;
mod settings;
mod standbys;
#[cfg(test)]
mod tests;
mod tier;
mod transactions;

use std::cmp::Reverse;
use std::collections::BTreeMap;

use anyhow::{Context as _, Result};
use futures_util::future::join_all;
use quorate_base::env::Clock;
use quorate_client::request;
use quorate_protocol::remoting::body::{DIAGNOSTICS, KvTable};

use self::rules::{Broker, Runtime};
use super::health::finding::{Finding, Severity};
use super::health::rules::{self as health, FITNESS, QUORUM, REACHABILITY, REPLICATION, ROUTES};
use super::health::survey::{Scope, Survey};
use super::health::{connections, limits, retention};
use crate::client::Session;

const CHECKS: [&str; 21] = [
    REACHABILITY,
    ROUTES,
    QUORUM,
    REPLICATION,
    rules::VERSIONS,
    rules::CLOCKS,
    rules::DISKS,
    rules::FSYNC,
    limits::LIMITS,
    rules::CERTIFICATES,
    settings::SETTINGS,
    rules::SUBSCRIPTIONS,
    FITNESS,
    drift::DRIFT,
    placement::PLACEMENT,
    tier::TIER,
    super::health::names::NAME_CONFLICT,
    retention::RETENTION,
    connections::CONNECTIONS,
    lag::LAG,
    security::SECURITY,
];

/// The result of [`examine`].
#[derive(Debug)]
pub(crate) struct Diagnosis {
    /// The number of brokers that were checked.
    pub(crate) brokers: usize,
    /// The most severe first.
    pub(crate) findings: Vec<Finding>,
    /// Apart from the findings, because scripts count those.
    pub(crate) notes: Vec<Finding>,
    /// The checks without a finding. Absent if no broker reports diagnostics, which several checks need.
    pub(crate) passed: Option<Vec<&'static str>>,
}

/// Runs all checks once.
pub(crate) async fn examine(session: &Session, scope: &Scope) -> Result<Diagnosis> {
    let mut survey = Survey::take(session, scope).await?.with_retention(session).await;
    let unreachable = join_all(survey.groups.iter_mut().map(|group| standbys::query(session, group))).await;
    let members = survey.groups.iter().flat_map(|group| group.members.iter().chain(&group.standbys));
    let queries =
        members.map(async |member| (member.address.clone(), runtime(session, &member.address).await));
    let runtimes: BTreeMap<_, _> = join_all(queries).await.into_iter().collect();
    let mut findings = diagnose(&survey, scope, &runtimes);
    findings.extend(unreachable.into_iter().flatten());
    findings.extend(drift::find(session, &survey.groups).await);
    findings.extend(connections::find(session, &survey, None).await);
    findings.extend(passwords::find(session).await);
    findings.extend(security::of_name_servers(session, &survey.groups).await);
    let (lag_notes, lags): (Vec<_>, _) =
        lag::find(session, scope).await.into_iter().partition(|finding| finding.severity == Severity::Note);
    findings.extend(lags);
    findings.extend(transactions::find(session, scope).await);
    findings.sort_by_key(|finding| Reverse(finding.severity));
    let has_diagnostics = runtimes.values().flatten().any(|runtime| runtime.diagnostics.is_some());
    let passed = CHECKS.into_iter().filter(|check| findings.iter().all(|finding| finding.check != *check));
    let passed = has_diagnostics.then(|| passed.collect());
    let notes =
        survey.groups.iter().flat_map(|group| failover::notes(group, &runtimes)).chain(lag_notes).collect();
    Ok(Diagnosis { brokers: runtimes.len(), findings, notes, passed })
}

async fn runtime(session: &Session, address: &str) -> Result<Runtime> {
    let request = request::get_broker_runtime_info().with_field(DIAGNOSTICS, "true");
    let clock = Clock::system();
    let sent_ms = clock.now_ms();
    let KvTable { table } = session.ask(address, request).await?;
    let received_ms = clock.now_ms();
    let diagnostics = table.get(DIAGNOSTICS).map(|text| serde_json::from_str(text)).transpose();
    let diagnostics = diagnostics.with_context(|| format!("decode the diagnostics of {address}"))?;
    Ok(Runtime { table, diagnostics, sent_ms, received_ms })
}

/// Returns the findings that need no further request. `runtimes` is keyed by broker address.
fn diagnose(survey: &Survey, scope: &Scope, runtimes: &BTreeMap<String, Result<Runtime>>) -> Vec<Finding> {
    let mut findings = health::of_cluster(survey, scope);
    let mut brokers = Vec::new();
    for group in &survey.groups {
        findings.extend(health::of_group(survey, group, scope));
        findings.extend(rules::fault_tolerance(group));
        findings.extend(rules::feature_level(group));
        findings.extend(security::of_group(group));
        findings.extend(drift::draining(group));
        findings.extend(placement::zones(group));
        findings.extend(placement::maintenance(group));
        findings.extend(retention::find(group, Severity::Error));
        findings.extend(retention::of_topics(group));
        findings.extend(retention::of_consumers(group));
        for member in group.members.iter().chain(&group.standbys) {
            let name = health::subject(group, member);
            match runtimes.get(&member.address) {
                Some(Ok(runtime)) => brokers.push(Broker { name, member, runtime }),
                Some(Err(error)) => findings.push(Severity::Error.finding(
                    REACHABILITY,
                    name,
                    format!("cannot read the runtime information: {error:#}"),
                    "Check the broker's log and its disks.",
                )),
                None => {}
            }
        }
    }
    findings.extend(rules::versions(&brokers));
    findings.extend(rules::clocks(&brokers));
    for broker in &brokers {
        findings.extend(rules::disk_usage(broker));
        findings.extend(rules::inode_usage(broker));
        findings.extend(rules::corruption(broker));
        findings.extend(rules::fsync(broker));
        findings.extend(rules::round_trip(broker));
        findings.extend(rules::limits(broker));
        findings.extend(rules::certificates(broker));
        findings.extend(tier::find(broker));
    }
    findings.extend(settings::mismatches(&survey.groups));
    findings.extend(rules::unsupported_features(&brokers));
    findings.extend(rules::subscriptions(&brokers));
    findings.extend(rules::duplicate_client_ids(&brokers));
    findings
}
