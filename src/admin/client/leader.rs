//! Finds the leader of a Raft group and sends it requests.
//!
//! A name server lists the group's brokers, or the caller names one of them. Each reports its role.

use std::pin::pin;
use std::time::Duration;

use anyhow::{Context, Result, anyhow, bail};
use futures_util::future::join_all;
use quorate_client::{GroupView, Request, request};
use quorate_protocol::remoting::ResponseCode;
use quorate_protocol::remoting::body::RaftStatus;
use tokio::time::Instant;

use super::session::{Session, accept, is_refused, list_or_none};

/// How long a group may be without a leader until a command gives up.
pub(crate) const LEADER_WAIT: Duration = Duration::from_secs(10);
/// The timeout of a status request while looking for the leader.
pub(crate) const LEADER_PATIENCE: Duration = Duration::from_secs(1);
/// The interval between two searches for a leader.
pub(crate) const LEADER_PAUSE: Duration = Duration::from_millis(200);
/// The interval between two progress reports.
const PROGRESS_PAUSE: Duration = Duration::from_secs(1);

/// Receives the leader's status while a request is in progress. An error ends the wait.
pub(crate) type Watch<'a> = &'a mut dyn FnMut(&RaftStatus) -> Result<()>;

/// A Raft group: its name, the address of one of its replicas, or both.
#[derive(Debug, Clone, Copy)]
pub(crate) struct RaftTarget<'a> {
    pub(crate) group: Option<&'a str>,
    pub(crate) broker: Option<&'a str>,
}

impl RaftTarget<'_> {
    /// Returns addresses of replicas.
    pub(crate) async fn addresses(&self, session: &Session) -> Result<Vec<String>> {
        match (self.broker, self.group) {
            (Some(address), _) => Ok(vec![address.to_owned()]),
            (None, Some(group)) => addresses_of(session, group).await,
            (None, None) => bail!("specify the group with -g, or one of its replicas with -b"),
        }
    }

    /// Waits until the group has a leader, and returns its address and status.
    pub(crate) async fn leader(&self, session: &Session) -> Result<(String, RaftStatus)> {
        let deadline = Instant::now() + LEADER_WAIT;
        let mut addresses = self.addresses(session).await?;
        loop {
            let mut answers = Vec::new();
            let mut others = Vec::new();
            let mut failure = None;
            for (address, answer) in statuses_of(session, &addresses, LEADER_PATIENCE).await {
                match answer {
                    Ok(status) => {
                        let elsewhere = status.leader_address.clone();
                        others.extend(elsewhere.filter(|leader| !addresses.contains(leader)));
                        answers.push((address, status));
                    }
                    // It may answer in the next round; others are asked meanwhile. A slave that copies the group's log is none of it.
                    Err(error) if failure.is_none() || !is_no_group(&error) => failure = Some(error),
                    Err(_) => {}
                }
            }
            self.check_name(&answers)?;
            if let Some((address, leader)) = GroupView::by_address(&answers).leader() {
                return Ok((address.to_owned(), leader.clone()));
            }
            if let Some(error) = failure.take_if(|error| answers.is_empty() && is_no_group(error)) {
                return Err(error);
            }
            if Instant::now() >= deadline {
                let seen: Vec<_> =
                    answers.iter().map(|(at, s)| format!("n{} ({at}) is {}", s.id, s.state)).collect();
                let seen = match failure {
                    Some(error) if seen.is_empty() => return Err(error),
                    _ => seen.join(", "),
                };
                bail!(
                    "no leader after {} s: {seen}. An election requires a majority of the members; check \
                     mqadmin raftStatus. If the majority is permanently lost, run promoteStandby --force on a \
                     surviving replica",
                    LEADER_WAIT.as_secs()
                );
            }
            tokio::time::sleep(LEADER_PAUSE).await;
            // A replica that started meanwhile registers when its role is known.
            if let Ok(registered) = self.addresses(session).await {
                addresses = registered;
            }
            addresses.extend(others);
            addresses.dedup();
        }
    }

    pub(crate) fn check_name(&self, answers: &[(String, RaftStatus)]) -> Result<()> {
        let Some(wanted) = self.group else { return Ok(()) };
        match answers.iter().find(|(_, status)| status.group != wanted) {
            Some((address, status)) => bail!("{address} belongs to group {}, not {wanted}", status.group),
            None => Ok(()),
        }
    }

    /// Asks the leader, and another one if leadership moves meanwhile. Returns the leader that accepted it.
    pub(crate) async fn ask(
        &self,
        session: &Session,
        request: &Request,
        within: Duration,
        mut watch: Option<Watch<'_>>,
    ) -> Result<(String, RaftStatus)> {
        let deadline = Instant::now() + LEADER_WAIT;
        loop {
            let (address, status) = self.leader(session).await?;
            let asked = async {
                let answer = session.call(&address, request.clone(), within).await;
                accept(&answer.context("the operation may still be in progress (check mqadmin raftStatus)")?)
            };
            let answered = match &mut watch {
                Some(watch) => watched(session, &address, asked, &mut **watch).await,
                None => asked.await,
            };
            match answered {
                Ok(()) => return Ok((address, status)),
                Err(error)
                    if is_refused(&error, ResponseCode::ServiceNotAvailable) && Instant::now() < deadline =>
                {
                    tokio::time::sleep(LEADER_PAUSE).await;
                }
                Err(error) => return Err(error),
            }
        }
    }
}

/// Polls the leader's status until the request completes.
async fn watched(
    session: &Session,
    leader: &str,
    asked: impl Future<Output = Result<()>>,
    watch: Watch<'_>,
) -> Result<()> {
    let mut asked = pin!(asked);
    loop {
        tokio::select! {
            answer = &mut asked => return answer,
            () = tokio::time::sleep(PROGRESS_PAUSE) => {}
        }
        // Whether the operation goes on does not depend on whether its progress can be seen.
        if let Ok(status) = status_of(session, leader).await {
            watch(&status)?;
        }
    }
}

pub(crate) async fn status_of(session: &Session, address: &str) -> Result<RaftStatus> {
    session.ask(address, request::get_raft_status()).await
}

/// Asks several replicas at the same time.
pub(crate) async fn statuses_of(
    session: &Session,
    addresses: &[String],
    within: Duration,
) -> Vec<(String, Result<RaftStatus>)> {
    join_all(addresses.iter().map(async |address| {
        let late = || {
            anyhow!(
                "{address} did not respond within {} s; it may be overloaded or unreachable",
                within.as_secs()
            )
        };
        let answer = tokio::time::timeout(within, status_of(session, address)).await;
        (address.clone(), answer.unwrap_or_else(|_| Err(late())))
    }))
    .await
}

/// Asks the name servers where the brokers of a group are.
pub(crate) async fn addresses_of(session: &Session, group: &str) -> Result<Vec<String>> {
    let mut info = session.known_groups().await?;
    let Some(data) = info.broker_addr_table.remove(group) else {
        let known: Vec<_> = info.broker_addr_table.keys().map(String::as_str).collect();
        bail!(
            "unknown group \"{group}\" (known: {}); use -b HOST:PORT to contact a replica directly",
            list_or_none(&known)
        );
    };
    super::require_up(&data)?;
    Ok(data.broker_addrs.into_values().collect())
}

/// Returns whether the broker rejected a request because it runs without Raft.
pub(crate) fn is_no_group(error: &anyhow::Error) -> bool {
    is_refused(error, ResponseCode::RequestCodeNotSupported)
}
