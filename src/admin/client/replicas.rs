//! Requests to a broker group or to several servers, rather than to one address.
//!
//! The name servers list a dead master until its registration expires, so a read must not depend on one address.

use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::{Result, anyhow};
use quorate_client::{Error, Request, Response, request};
use quorate_protocol::remoting::body::BrokerData;

use super::problems::Problems;
use super::session::{CALL_TIMEOUT, Session, accept, explain, require_up};

/// The brokers of one group.
#[derive(Debug, Default)]
pub(crate) struct Replicas {
    /// One address for each broker that responded, the master first.
    pub(crate) addresses: Vec<String>,
    pub(crate) is_raft: bool,
    /// One error for each broker that did not respond, or Raft member that is not registered.
    pub(crate) absent: Vec<anyhow::Error>,
}

impl Session {
    /// Sends a request to every name server and returns those that accepted it. The others are problems, and warnings are passed on.
    pub(crate) async fn ask_all_name_servers(
        &self,
        request: &Request,
        problems: &mut Problems,
    ) -> Result<Vec<String>> {
        Ok(self.ask_all(self.name_servers()?, request, problems).await)
    }

    /// Sends a request to all and returns those that accepted it. The others are problems.
    pub(crate) async fn ask_all(
        &self,
        addresses: &[String],
        request: &Request,
        problems: &mut Problems,
    ) -> Vec<String> {
        let mut done = Vec::new();
        for address in addresses {
            let response = self.call(address, request.clone(), CALL_TIMEOUT).await;
            match response.and_then(|response| accept(&response).map(|()| response.frame)) {
                Ok(response) => {
                    response
                        .warnings()
                        .for_each(|warning| problems.notice(format_args!("{address}: {warning}")));
                    done.push(address.clone());
                }
                Err(error) => problems.problem(&error),
            }
        }
        done
    }

    /// Asks for the masters of a cluster. An unknown cluster is an error, a group without a master a problem.
    pub(crate) async fn masters(&self, cluster: &str, problems: &mut Problems) -> Result<Vec<String>> {
        let mut masters = Vec::new();
        for group in self.groups_of(cluster).await? {
            masters.extend(problems.or_problem(master(&group)).map(str::to_owned));
        }
        Ok(masters)
    }

    /// Returns the masters and slaves of a cluster, or of all. A group that is down is a problem.
    pub(crate) async fn members(
        &self,
        cluster: Option<&str>,
        problems: &mut Problems,
    ) -> Result<Vec<String>> {
        let mut groups = self.broker_groups(cluster).await?;
        groups.retain(|group| problems.or_problem(require_up(group)).is_some());
        Ok(groups.into_iter().flat_map(|group| group.broker_addrs.into_values()).collect())
    }

    /// Contacts every broker of a group. A Raft leader that is registered under two addresses is returned once.
    pub(crate) async fn replicas(&self, group: &BrokerData) -> Replicas {
        let addresses: Vec<_> = group.broker_addrs.values().cloned().collect();
        let responses = self.call_each(&addresses, &request::get_raft_status(), CALL_TIMEOUT).await;
        let mut replicas =
            Replicas { absent: Vec::from_iter(require_up(group).err()), ..Replicas::default() };
        let (mut members, mut responded) = (BTreeSet::new(), BTreeSet::new());
        for (address, response) in addresses.iter().zip(responses) {
            match response.map(|response| response.value().ok()) {
                Ok(Some(status)) => {
                    replicas.is_raft = true;
                    members.extend(
                        status.members.iter().filter(|member| !member.standby).map(|member| member.id),
                    );
                    if responded.insert(status.id) {
                        replicas.addresses.push(address.clone());
                    }
                }
                Ok(None) => replicas.addresses.push(address.clone()),
                Err(error) => replicas.absent.push(error),
            }
        }
        replicas.absent.extend(members.difference(&responded).map(|id| {
            anyhow!("n{id} of group {} is down or not registered with the name server", group.broker_name)
        }));
        replicas
    }

    /// Sends a read-only request to the first replica that responds, starting with the master. Returns its response, whatever the code.
    pub(crate) async fn call_group<R>(
        &self,
        group: &BrokerData,
        request: &Request<R>,
        within: Duration,
    ) -> Result<Response<R>> {
        require_up(group)?;
        let replicas = self.servers(group.broker_addrs.values().cloned().collect(), within);
        replicas.first(request).await.map_err(|errors| first_error(group, errors))
    }

    /// Like [`Self::call_group`], but returns the replica's address and the value of a successful response.
    pub(crate) async fn ask_group<R>(&self, group: &BrokerData, request: &Request<R>) -> Result<(String, R)> {
        let response = self.call_group(group, request, CALL_TIMEOUT).await?;
        let value = accept(&response)?;
        Ok((response.address, value))
    }

    /// Like [`Self::ask_group`], without the address.
    pub(crate) async fn read_group<R>(&self, group: &BrokerData, request: &Request<R>) -> Result<R> {
        accept(&self.call_group(group, request, CALL_TIMEOUT).await?)
    }
}

fn first_error(group: &BrokerData, errors: Vec<Error>) -> anyhow::Error {
    let first = errors.into_iter().next();
    first.map_or_else(|| anyhow!("group {} has no registered broker", group.broker_name), explain)
}

/// Returns the address of a group's master. A slave is no substitute: it accepts a change and then loses it.
pub fn master(group: &BrokerData) -> Result<&str> {
    require_up(group)?;
    group
        .broker_addrs
        .get(&0)
        .map(String::as_str)
        .ok_or_else(|| anyhow!("group {} has no master; retry when a master is available", group.broker_name))
}

/// Returns a group that consists of the broker at `address`.
pub(crate) fn only(address: &str) -> BrokerData {
    BrokerData { broker_addrs: [(0, address.to_owned())].into(), ..BrokerData::default() }
}
