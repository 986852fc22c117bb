//! What an API operation works with: the caller's identity, and the warnings that its response will carry.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;

use axum::http::StatusCode;
use futures_util::future::join_all;
use quorate_client::{Rejection, request};
use quorate_protocol::remoting::body::BrokerData;
use serde::Deserialize;
use serde_json::{Value, json};

use super::error::{Error, Result};
use super::identity::Identity;
use crate::chaos::Journal;
use crate::client::{Problems, Session};

pub(super) struct Call {
    pub(super) identity: Arc<Identity>,
    /// Of the browser.
    pub(super) address: IpAddr,
    /// Present in the queries of `quorate up --chaos`.
    pub(super) journal: Option<Arc<Journal>>,
    /// Failures that make the response incomplete.
    pub(super) warnings: Vec<String>,
}

#[derive(Debug, Deserialize)]
pub(super) struct NoParameters {}

/// The responses of several broker groups.
pub(super) struct Responses<T> {
    /// By group name.
    pub(super) by_group: BTreeMap<String, T>,
    pub(super) warnings: Vec<String>,
}

impl Call {
    pub(super) fn session(&self) -> Session {
        match self.identity.user.is_some() || self.address.is_loopback() {
            true => self.identity.session.clone(),
            // The servers may trust the console's address, and must not therefore trust its visitors.
            false => self.identity.session.relaying_for(self.address),
        }
    }

    /// Returns the response to an action that the brokers at the addresses `done` have accepted.
    pub(super) fn conclude(&mut self, done: &[String], mut problems: Problems) -> Result<Value> {
        if let Some(mut error) = failure(&problems) {
            if !done.is_empty() {
                error.message = format!("{} (applied on {})", error.message, done.join(", "));
            }
            return Err(error);
        }
        self.warnings.extend(problems.take_complaints());
        Ok(json!({ "brokers": done }))
    }
}

/// Returns the broker groups of a cluster. Its name is required if the name server knows several.
pub(super) async fn groups_of_cluster(session: &Session, cluster: Option<&str>) -> Result<Vec<BrokerData>> {
    let mut groups = session.broker_groups(None).await?;
    let clusters: BTreeSet<_> = groups.iter().map(|group| group.cluster.clone()).collect();
    if !cluster.map_or(clusters.len() == 1, |cluster| clusters.contains(cluster)) {
        let known = Vec::from_iter(clusters).join(", ");
        return Err(Error::bad_request(format!("cluster must be one of: {known}")));
    }
    groups.retain(|group| cluster.is_none_or(|cluster| cluster == group.cluster));
    Ok(groups)
}

/// Returns the master of each group, in order. Fails if one has none, so that a change does not make the groups differ.
pub(super) fn masters(groups: &[BrokerData]) -> Result<Vec<String>> {
    let master = |group: &BrokerData| {
        let failure =
            |error| Error::unavailable(format!("nothing was changed: {error}")).of_kind("groupDown");
        crate::client::master(group).map(str::to_owned).map_err(failure)
    };
    groups.iter().map(master).collect()
}

/// Fails if the brokers deny `Get` on the cluster. A survey would report that as a failure of every broker.
pub(super) async fn require_cluster_access(session: &Session) -> Result<()> {
    let request = request::get_broker_config();
    let probe = async |group: &BrokerData| session.ask_group(group, &request).await.map(drop);
    match query_groups(&session.broker_groups(None).await?, probe).await {
        Err(error) if error.status == StatusCode::FORBIDDEN => Err(error),
        _ => Ok(()),
    }
}

/// Combines the problems that an operation recorded.
pub(super) fn failure(problems: &Problems) -> Option<Error> {
    (!problems.all_well())
        .then(|| Error::of_call(problems.first_rejection_code(), problems.errors().join("; ")))
}

/// Fails if any part of an action failed. `done` says what the other parts achieved.
pub(super) fn incomplete(failures: &[anyhow::Error], done: String) -> Result<()> {
    let Some(first) = failures.first() else { return Ok(()) };
    let causes: Vec<_> = failures.iter().map(|failure| format!("{failure:#}")).collect();
    let code = first.downcast_ref::<Rejection>().map(|refused| refused.code);
    Err(Error::of_call(code, format!("{} ({done})", causes.join("; "))))
}

/// Queries the groups concurrently. A failure is a warning, unless all groups fail.
pub(super) async fn query_groups<T>(
    groups: &[BrokerData],
    query: impl AsyncFn(&BrokerData) -> anyhow::Result<T>,
) -> Result<Responses<T>> {
    if groups.is_empty() {
        return Err(Error::unavailable("no broker is registered with the name server"));
    }
    let results = join_all(groups.iter().map(async |group| (&group.broker_name, query(group).await))).await;
    let (mut by_group, mut errors) = (BTreeMap::new(), Vec::new());
    for (name, result) in results {
        match result {
            Ok(response) => drop(by_group.insert(name.clone(), response)),
            Err(error) => errors.push(Error::from(error.context(name.clone()))),
        }
    }
    match errors.first() {
        Some(error) if by_group.is_empty() => Err(error.clone()),
        _ => Ok(Responses { by_group, warnings: errors.into_iter().map(|error| error.message).collect() }),
    }
}
