//! Carries out the moves, one request at a time. Each request follows from a new survey, so a failover only repeats one.
//!
//! A replica is added and has caught up before another leaves. That one is first put into maintenance, which moves its leadership and
//! its clients away.

use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::{Context as _, Result, anyhow};
use quorate_client::{Rejection, Request, request};
use quorate_protocol::remoting::body::RaftMember;
use quorate_protocol::remoting::header::{
    RaftAddPeerRequestHeader, RaftMembersRequestHeader, RaftPeerRequestHeader,
};

use super::cluster::{Cluster, Led, host_of};
use super::new_host::NewHost;
use super::plan::{Goal, Move, plan};
use crate::client::{CALL_TIMEOUT, Session, accept, status_of};
use crate::ops::raft::is_unreachable;

const TIMEOUT: Duration = Duration::from_secs(30);

/// The result of one round.
#[derive(Debug)]
pub(crate) enum Progress {
    /// A leader has accepted a request.
    Changed(String),
    Waiting(String),
    Done,
}

#[derive(Debug)]
pub(crate) struct Relocation {
    goal: Goal,
    new_hosts: Vec<NewHost>,
    /// The group, its term and the ID of each replica that a leader has been asked to admit.
    admitted: BTreeSet<(String, u64, u64)>,
}

impl Relocation {
    pub(crate) fn new(goal: Goal, new_hosts: Vec<NewHost>) -> Self {
        Self { goal, new_hosts, admitted: BTreeSet::new() }
    }

    /// Returns the remaining moves. Fails if one of them is impossible.
    pub(crate) fn plan(&self, cluster: &Cluster) -> Result<Vec<Move>> {
        let moves = plan(&cluster.layout()?, &self.goal).map_err(|reason| anyhow!(reason))?;
        for Move { group, from, to } in &moves {
            if let Some(to) = to.as_ref().filter(|_| from != to) {
                self.seat(cluster, group_named(cluster, group)?, to)?;
            }
        }
        Ok(moves)
    }

    /// Takes the first step that is possible now.
    pub(crate) async fn advance(&mut self, session: &Session, cluster: &Cluster) -> Result<Progress> {
        let (mut seen, mut first_wait) = (BTreeSet::new(), None);
        for step in self.plan(cluster)?.into_iter().filter(|step| seen.insert(step.group.clone())) {
            let led = group_named(cluster, &step.group)?;
            let progress = match (&step.from, &step.to) {
                (Some(from), Some(to)) if from == to => self.rejoin(session, led, member_on(led, to)?).await,
                (from, Some(to)) => self.add(session, cluster, led, from.as_deref(), to).await,
                (Some(from), None) => self.remove(session, led, member_on(led, from)?).await,
                (None, None) => continue,
            };
            match progress.with_context(|| step.group.clone())? {
                Progress::Waiting(reason) => first_wait = first_wait.or(Some(reason)),
                progress => return Ok(progress),
            }
        }
        Ok(first_wait.or_else(|| still_registered(cluster)).map_or(Progress::Done, Progress::Waiting))
    }

    fn seat(&self, cluster: &Cluster, led: Led<'_>, host: &str) -> Result<RaftAddPeerRequestHeader> {
        let new = self.new_hosts.iter().find(|new| new.address == host).map(|new| new.id);
        let peer_id = cluster.id_of(host)?.or(new).with_context(|| format!("{host} has no replica ID"))?;
        if let Some(other) = led.status.members.iter().find(|member| member.id == peer_id) {
            let (group, address) = (&led.group.name, &other.raft_address);
            return Err(anyhow!(
                "{host} has the ID n{peer_id}, which {group} uses at {address}; use addPeer and removePeer"
            ));
        }
        Ok(RaftAddPeerRequestHeader { peer_id, peer_address: led.raft_address_on(host)? })
    }

    async fn add(
        &mut self,
        session: &Session,
        cluster: &Cluster,
        led: Led<'_>,
        from: Option<&str>,
        to: &str,
    ) -> Result<Progress> {
        // The replacement of a failed replica must not wait for anything.
        let reason = match from.and_then(|from| led.member_on(from)) {
            _ if matches!(self.goal, Goal::Add(_)) => obstacle(led, None),
            Some(leaving) if led.problem_of(leaving).is_none() => obstacle(led, from),
            _ => None,
        };
        if let Some(reason) = reason {
            return Ok(Progress::Waiting(reason));
        }
        let seat = self.seat(cluster, led, to)?;
        self.admit(session, led, seat.peer_id, to, request::raft_add_peer(&seat)).await
    }

    async fn rejoin(&mut self, session: &Session, led: Led<'_>, member: &RaftMember) -> Result<Progress> {
        let (host, waiting) = (host_of(&member.raft_address), waiting_for(led, member));
        let is_admitted = self.has_admitted(led, member.id);
        if is_admitted && !member.voter {
            return Ok(Progress::Waiting(waiting.unwrap_or_default()));
        }
        let request = request::raft_rejoin(&RaftPeerRequestHeader { peer_id: member.id });
        match self.admit(session, led, member.id, &host, request).await? {
            Progress::Changed(_) if is_admitted => Ok(Progress::Waiting(waiting.unwrap_or_default())),
            progress => Ok(progress),
        }
    }

    fn has_admitted(&self, led: Led<'_>, id: u64) -> bool {
        self.admitted.contains(&(led.group.name.clone(), led.status.term, id))
    }

    /// The response comes when the replica has copied the log. The leader continues without this command, whose next surveys show the result.
    async fn admit(
        &mut self,
        session: &Session,
        led: Led<'_>,
        id: u64,
        host: &str,
        request: Request,
    ) -> Result<Progress> {
        let group = &led.group.name;
        if let Ok(response) = session.call(&led.leader.address, request, CALL_TIMEOUT).await
            && let Err(error) = accept(&response)
        {
            let Some(rejection) = error.downcast_ref::<Rejection>().filter(|_| is_unreachable(&error, id))
            else {
                return Err(error);
            };
            let cause = rejection.remark.split(". If its address").next().unwrap_or_default();
            return Ok(Progress::Waiting(format!("start the broker on {host}: {group}: {cause}")));
        }
        self.admitted.insert((group.clone(), led.status.term, id));
        Ok(Progress::Changed(format!("{group}: adding n{id} on {host}")))
    }

    async fn remove(&mut self, session: &Session, led: Led<'_>, member: &RaftMember) -> Result<Progress> {
        let (group, id, host) = (&led.group.name, member.id, host_of(&member.raft_address));
        // A learner can have lost its store, or the leader that admitted it.
        if let Some(learner) = led.status.members.iter().find(|it| !it.voter && !it.standby && it.id != id) {
            if self.has_admitted(led, learner.id) {
                return Ok(Progress::Waiting(waiting_for(led, learner).unwrap_or_default()));
            }
            let seat =
                RaftAddPeerRequestHeader { peer_id: learner.id, peer_address: learner.raft_address.clone() };
            let host = host_of(&learner.raft_address);
            return self.admit(session, led, learner.id, &host, request::raft_add_peer(&seat)).await;
        }
        // A former leader is not registered for a moment.
        let own = match &member.client_address {
            Some(address) => status_of(session, address).await.ok(),
            None => None,
        };
        let own = own.or_else(|| Some(led.group.replicas().find(|(_, it)| it.id == id)?.1.clone()));
        // The leader checks the majority. Other failed replicas do not delay the removal of one that has failed too.
        if let Some(own) = own.filter(|own| own.leader_id.is_some() || own.is_in_maintenance()) {
            if let Some(reason) = obstacle(led, Some(&host)) {
                return Ok(Progress::Waiting(reason));
            }
            if !member.maintenance {
                let request = request::raft_set_maintenance(&RaftMembersRequestHeader::new(&[id], true));
                session.ask_within(&led.leader.address, request, TIMEOUT).await?;
                return Ok(Progress::Changed(format!(
                    "{group}: moving the clients away from n{id} on {host}"
                )));
            }
            let unaware = (!own.is_in_maintenance()).then(|| "it has not applied the change yet".to_owned());
            if let Some(reason) = own.busy.or(unaware) {
                return Ok(Progress::Waiting(format!("{group} n{id}: {reason}")));
            }
        }
        let request = request::raft_remove_peer(&RaftPeerRequestHeader { peer_id: id });
        session.ask_within(&led.leader.address, request, TIMEOUT).await?;
        Ok(Progress::Changed(format!("{group}: removed n{id} on {host}")))
    }
}

fn group_named<'a>(cluster: &'a Cluster, name: &str) -> Result<Led<'a>> {
    cluster.groups().find(|led| led.group.name == name).with_context(|| format!("{name} has no leader"))
}

fn member_on<'a>(led: Led<'a>, host: &str) -> Result<&'a RaftMember> {
    led.member_on(host).with_context(|| format!("{} has no replica on {host}", led.group.name))
}

fn waiting_for(led: Led<'_>, member: &RaftMember) -> Option<String> {
    Some(format!("{} n{}: {}", led.group.name, member.id, led.problem_of(member)?))
}

/// Returns why a group is not at its full strength, apart from its replica on `except`.
fn obstacle(led: Led<'_>, except: Option<&str>) -> Option<String> {
    let voters = led.status.members.iter().filter(|member| !member.standby);
    voters.filter(|member| Some(&*host_of(&member.raft_address)) != except).find_map(|member| {
        let resting = || format!("{} n{}: the replica is in maintenance", led.group.name, member.id);
        waiting_for(led, member).or_else(|| member.maintenance.then(resting))
    })
}

/// Returns a removed replica that has not stopped yet. Those of release 0.5.0, and those that follow one, never do.
fn still_registered(cluster: &Cluster) -> Option<String> {
    cluster.groups().find_map(|led| {
        let mut replicas = led.group.replicas().map(|(_, status)| status);
        let all_stop = led.group.replicas().all(|(_, status)| status.supported_feature_level > Some(5));
        let removed = replicas.find(|own| {
            all_stop
                && own.outside_reason.is_none()
                && led.status.members.iter().all(|member| member.id != own.id)
        })?;
        Some(format!("{} n{}: the removed replica has not stopped yet", led.group.name, removed.id))
    })
}
