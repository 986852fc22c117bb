//! Plans a rolling restart, and recognizes the servers that have restarted.

use std::collections::BTreeSet;

use anyhow::Result;
use futures_util::future::join_all;
use quorate_client::request;
use serde::Serialize;

use super::broker::runtime_info;
use super::health::survey::{Scope, Survey};
use super::host::{Host, addresses_in, split};
use crate::client::{CALL_TIMEOUT, Session};

/// The servers that one run of the operator's command restarts.
#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Step {
    pub(crate) host: String,
    pub(crate) brokers: Vec<String>,
    pub(crate) name_servers: Vec<String>,
    /// How many groups it leads.
    pub(crate) leaders: usize,
}

/// Returns the groups that must stay healthy, and one step for each of `hosts`, or else for every host. Leaders come last.
pub(crate) async fn plan(session: &Session, hosts: &[String]) -> Result<(Scope, Vec<Step>)> {
    let survey = Survey::take(session, &Scope::default()).await?;
    survey.require_routes()?;
    let mut names = BTreeSet::from_iter(hosts.iter().map(|host| host.trim()));
    if names.is_empty() {
        names.extend(addresses_in(&survey).into_iter().map(|address| split(address).0));
    }
    let (mut steps, mut covered) = (Vec::new(), BTreeSet::new());
    for name in names {
        let host = Host::find(name, &survey).await?;
        let mut brokers = BTreeSet::new();
        for group in &survey.groups {
            brokers.extend(
                group.members.iter().map(|member| &member.address).filter(|address| host.has(address)),
            );
            brokers.extend(host.raft_members(group).filter_map(|member| member.client_address.as_ref()));
        }
        let name_servers =
            survey.name_servers.iter().map(|(address, _)| address).filter(|address| host.has(address));
        let leaders = survey
            .groups
            .iter()
            .filter_map(|group| group.leader())
            .filter(|leader| brokers.contains(&leader.address));
        let leaders = leaders.count();
        let step = Step {
            host: name.into(),
            brokers: brokers.into_iter().cloned().collect(),
            name_servers: name_servers.cloned().collect(),
            leaders,
        };
        // One machine can appear under several names.
        let before = covered.len();
        covered.extend(step.brokers.iter().chain(&step.name_servers).cloned());
        if covered.len() > before {
            steps.push(step);
        }
    }
    steps.sort_by_key(|step| step.leaders);
    Ok((
        Scope { groups: survey.groups.into_iter().map(|group| group.name).collect(), ..Scope::default() },
        steps,
    ))
}

/// Returns when each server of a step was started. Apache RocketMQ's name server does not report that.
pub(crate) async fn boot_times<'a>(
    session: &Session,
    step: &'a Step,
) -> Result<Vec<(&'a str, Option<String>)>> {
    const KEY: &str = "bootTimestamp";
    let brokers = step
        .brokers
        .iter()
        .map(async |address| Ok((address.as_str(), runtime_info(session, address).await?.table.remove(KEY))));
    let name_servers = step.name_servers.iter().map(async |address| {
        let response = session.call(address, request::get_claims(), CALL_TIMEOUT).await?;
        Ok((address.as_str(), response.frame.ext_fields.get(KEY).map(str::to_owned)))
    });
    let (brokers, name_servers) = tokio::join!(join_all(brokers), join_all(name_servers));
    brokers.into_iter().chain(name_servers).collect()
}
