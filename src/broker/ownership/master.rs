//! A master without Raft takes its name at the name servers, and holds it while it runs.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use quorate_base::env::tick;
use quorate_base::model::lineage::Exclusion;
use quorate_protocol::remoting::Client;
use quorate_protocol::remoting::body::{Claimant, NameClaims, NameConflict};
use tracing::{info, warn};

use super::survey::{announce, claimant, register_if_forgotten};
use crate::cluster::name_servers::{self, REGISTRATION_TIME};
use crate::context::Context;
use crate::context::standing::{Act, Objection};
use crate::context::verdict::Verdict;

const INTERVAL: Duration = Duration::from_secs(1);

pub(crate) struct MasterName {
    context: Arc<Context>,
    client: Client,
    /// A name server has given it the name since it started.
    is_held: bool,
}

impl MasterName {
    /// Publishes the first verdict. Returns `None` for a slave or a Raft replica.
    pub(crate) async fn take(context: &Arc<Context>) -> Option<Self> {
        if context.is_in_group() || context.is_slave() {
            return None;
        }
        let mut name =
            Self { context: Arc::clone(context), client: context.outgoing.client(), is_held: false };
        name.round().await;
        Some(name)
    }

    pub(crate) async fn keep(mut self) {
        loop {
            tokio::select! {
                () = tick(INTERVAL) => {}
                () = self.context.ownership.wake.notified() => {}
            }
            self.round().await;
        }
    }

    async fn round(&mut self) {
        let context = Arc::clone(&self.context);
        let _deciding = context.ownership.deciding.lock().await;
        if context.objection(Act::Route) == Some(Objection::Fenced) {
            return;
        }
        let before = context.exclusion();
        let serving = Claimant { unrouted: None, ..claimant(&context, None) };
        let waiting =
            Claimant { unrouted: context.unrouted().or(Some("it is starting".into())), ..serving.clone() };
        let own = if self.is_held { &serving } else { &waiting };
        let mut calls = Vec::new();
        for server in name_servers::addresses(&context.config()) {
            calls.push(announce(&context, &self.client, server, own.clone()));
        }
        let mut responses = Vec::from_iter(join_all(calls).await.into_iter().flatten());
        // Apache RocketMQ's name servers keep no owners.
        responses.retain(|(_, claims)| claims.uptime_ms > 0);
        let claims = Vec::from_iter(responses.iter().map(|(_, claims)| claims));
        let exclusion = match (self.is_held, objection(&claims)) {
            // A stray broker must not stop production, so it yields only to a successor.
            (true, exclusion) => {
                exclusion.filter(|_| claims.iter().all(|it| it.conflict == Some(NameConflict::Replaced)))
            }
            (false, Some(exclusion)) => Some(exclusion),
            (false, None) if before.is_some() && !claims.iter().any(|claims| is_informed(claims)) => {
                before.clone()
            }
            (false, None) => self.acquire(responses.iter().map(|(server, _)| server), &serving).await,
        };
        if self.is_held {
            register_if_forgotten(&context, &claims);
        }
        self.is_held = exclusion.is_none() && (self.is_held || !responses.is_empty());
        if exclusion != before {
            match &exclusion {
                Some(reason) => warn!(%reason, "the broker rejects sends"),
                None => info!("the broker now owns its brokerName"),
            }
            context.ownership.verdict.send_replace(Some(Verdict { incarnation: None, exclusion }));
        }
    }

    /// All masters ask the name servers in the same order, so exactly one of two that start at once gets the first.
    async fn acquire(&self, servers: impl Iterator<Item = &String>, own: &Claimant) -> Option<Exclusion> {
        for server in Vec::from_iter(servers.cloned()) {
            let responses = announce(&self.context, &self.client, server, own.clone()).await;
            if let Some((_, claims)) =
                responses.iter().find(|(_, claims)| claims.conflict == Some(NameConflict::Running))
            {
                return objection(&[claims]);
            }
        }
        None
    }
}

/// A name server that has lost its file knows the owner only when that has registered again.
fn is_informed(claims: &NameClaims) -> bool {
    claims.owner.is_some() || Duration::from_millis(claims.uptime_ms) >= REGISTRATION_TIME
}

/// A name server that has missed a promotion does not outweigh one that knows this broker as the owner.
fn objection(responses: &[&NameClaims]) -> Option<Exclusion> {
    let is_running = responses.iter().any(|claims| claims.conflict == Some(NameConflict::Running));
    let is_confirmed = responses.iter().any(|claims| claims.owner.is_some() && claims.conflict.is_none());
    let against =
        responses.iter().filter(|claims| claims.conflict.is_some() && (is_running || !is_confirmed));
    let owners = against.filter_map(|claims| Some(claims.owner.as_ref()?.address.clone()));
    Some(owners.collect())
        .filter(|owners: &std::collections::BTreeSet<_>| !owners.is_empty())
        .map(Exclusion::Waiting)
}
