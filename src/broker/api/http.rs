//! The HTTP adapter: `/metrics`, `/livez`, `/readyz` and `/leaderz` for all brokers that share a port. The label `node_id` tells them apart.

use std::sync::{Arc, Mutex};

use futures_util::future::join_all;
use hyper::StatusCode;
use quorate_base::env::{lock, spawn_blocking};
use quorate_base::metrics::{CONTENT_TYPE, Labels, Page};
use quorate_protocol::http::{HttpResponse, PLAIN, respond};
use quorate_store::RecoveryProgress;
use tracing::error;

use crate::manage::{health, memory, metrics, pull_positions};
use crate::state::Broker;

const PATHS: &str = "/metrics\n/livez\n/readyz\n/leaderz\n";
const REMOVED: &str = "removed from its Raft group";

/// A broker of the process.
#[derive(Debug)]
pub(crate) struct Member {
    pub(crate) name: String,
    /// `metricsExporterType=PROM`.
    pub(crate) exports: bool,
    pub(crate) samples_max: usize,
    pub(crate) labels: Labels,
    pub(crate) recovery: Arc<RecoveryProgress>,
    pub(crate) state: Mutex<State>,
}

#[derive(Debug, Clone)]
pub(crate) enum State {
    /// Not started yet, or recovering its store.
    Starting,
    /// The start failed for this reason.
    Refused(String),
    Running(Arc<Broker>),
    /// Its Raft group has removed it.
    Removed,
    Stopping,
}

/// The brokers that one port reports on.
#[derive(Debug)]
pub(crate) struct Site {
    pub(crate) members: Vec<Arc<Member>>,
    /// Serializes scrapes, which visit every queue of every group. The blocking thread holds it, because a scraper can disconnect.
    pub(crate) scraping: Arc<tokio::sync::Mutex<()>>,
}

impl Member {
    fn state(&self) -> State {
        lock(&self.state).clone()
    }

    pub(crate) fn set(&self, state: State) {
        *lock(&self.state) = state;
    }

    async fn refresh_positions(&self) {
        if let State::Running(broker) = self.state() {
            pull_positions::refresh(&broker.admin(), None).await;
        }
    }

    fn live(&self) -> Result<String, String> {
        match self.state() {
            State::Starting => Ok("starting".into()),
            State::Refused(reason) => Ok(reason),
            State::Running(broker) => health::live(&broker.context),
            State::Removed => Ok(REMOVED.into()),
            State::Stopping => Ok("stopping".into()),
        }
    }

    async fn leader(&self) -> Result<String, String> {
        match self.state() {
            State::Running(broker) => health::leader(&broker.context).await,
            State::Removed => Err(REMOVED.into()),
            _ => self.ready(false).await,
        }
    }

    /// Returns whether it waits for its Raft group to add it.
    fn is_unassigned(&self) -> bool {
        matches!(self.state(), State::Running(broker) if broker.context.replication.is_unassigned())
    }

    /// A host need not have a replica of every group, but one that has only waiting replicas is not ready.
    async fn ready(&self, host_has_work: bool) -> Result<String, String> {
        match self.state() {
            State::Removed => Ok(REMOVED.into()),
            State::Running(_) if host_has_work && self.is_unassigned() => {
                Ok("not a member of its Raft group".into())
            }
            State::Starting => Err("starting".into()),
            State::Refused(reason) => Err(reason),
            State::Running(broker) => health::ready(&broker.context).await,
            State::Stopping => Err("stopping".into()),
        }
    }
}

impl Site {
    pub(crate) async fn page(self: Arc<Self>, path: String) -> HttpResponse {
        match path.as_str() {
            "/metrics" => self.metrics().await,
            "/livez" => self.report(self.members.iter().map(|member| member.live()).collect()),
            "/readyz" => {
                let has_work = !self.members.iter().all(|member| member.is_unassigned());
                // Concurrently, so that the latency does not grow with the number of groups.
                self.report(join_all(self.members.iter().map(|member| member.ready(has_work))).await)
            }
            "/leaderz" => self.report(join_all(self.members.iter().map(|member| member.leader())).await),
            "/" => respond(StatusCode::OK, PLAIN, PATHS.into()),
            _ => respond(StatusCode::NOT_FOUND, PLAIN, format!("not found; available paths:\n{PATHS}")),
        }
    }

    /// Reports one line per broker, and succeeds only if all are healthy.
    fn report(&self, states: Vec<Result<String, String>>) -> HttpResponse {
        let status = match states.iter().all(Result::is_ok) {
            true => StatusCode::OK,
            false => StatusCode::SERVICE_UNAVAILABLE,
        };
        let mut text = String::new();
        for (member, state) in self.members.iter().zip(states) {
            let (word, state) = match state {
                Ok(state) => ("ok", state),
                Err(reason) => ("failed", reason),
            };
            text.push_str(&format!("{}: {word}: {state}\n", member.name));
        }
        respond(status, PLAIN, text)
    }

    async fn metrics(&self) -> HttpResponse {
        let exporting: Vec<_> = self.members.iter().filter(|member| member.exports).cloned().collect();
        if exporting.is_empty() {
            let text = "metrics are disabled; set metricsExporterType=PROM in the broker configuration\n";
            return respond(StatusCode::NOT_FOUND, PLAIN, text.into());
        }
        let one_at_a_time = Arc::clone(&self.scraping).lock_owned().await;
        let refreshes: Vec<_> = exporting.iter().map(|member| member.refresh_positions()).collect();
        join_all(refreshes).await;
        let collected = spawn_blocking(move || {
            let _one_at_a_time = one_at_a_time;
            let samples_max = exporting.iter().map(|member| member.samples_max).max().unwrap_or_default();
            let mut page = Page::new(samples_max);
            let mut queued_bytes = 0;
            for member in &exporting {
                let state = member.state();
                let is_starting = matches!(state, State::Starting);
                metrics::collect_recovery(&member.recovery, is_starting, &member.labels, &mut page);
                // It would report a group without a leader.
                if let State::Running(broker) = state
                    && !member.is_unassigned()
                {
                    metrics::collect(&broker.admin(), &mut page);
                    queued_bytes += broker.context.replication.queued_bytes();
                }
            }
            memory::collect(queued_bytes, &exporting[0].labels, &mut page);
            page.finish(&exporting[0].labels)
        });
        match collected.await {
            Ok(text) => respond(StatusCode::OK, CONTENT_TYPE, text),
            Err(error) => {
                error!(%error, "metrics cannot be collected");
                respond(StatusCode::INTERNAL_SERVER_ERROR, PLAIN, format!("{error}\n"))
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;

    use super::*;

    #[test]
    fn a_scrape_that_nobody_waits_for_any_more_still_keeps_others_waiting() {
        let state = Mutex::new(State::Starting);
        let member = Arc::new(Member {
            name: "broker-a".into(),
            exports: true,
            samples_max: 1,
            labels: Labels::default(),
            recovery: Arc::default(),
            state,
        });
        let site = Site { members: vec![member], scraping: Arc::default() };
        let runtime = tokio::runtime::Builder::new_current_thread().max_blocking_threads(1).build().unwrap();
        // The scrape waits for the only blocking thread.
        let (busy, released) = std::sync::mpsc::channel::<()>();
        runtime.spawn_blocking(move || released.recv());
        assert!(runtime.block_on(async { site.metrics().now_or_never() }).is_none());
        assert!(site.scraping.try_lock().is_err());
        drop(busy);
        drop(runtime.block_on(site.scraping.lock()));
    }
}
