//! Runs one broker of a process. A Raft replica stops by itself while its store is fenced, replaced or set aside, and then starts again.
//! A replica that its group has removed is dormant until the group adds it again.

use std::io::ErrorKind;
use std::time::Duration;

use quorate_base::env::{Clock, Disk, spawn_blocking};
use quorate_config::{self as config, BrokerConfig, Loaded};
use quorate_replication::SavedReplica;
use quorate_store::{Failure, FailureKind, StoreDirectory};
use tokio::sync::watch;
use tokio::time::Instant;
use tracing::{error, info, warn};

use super::dormant::Dormant;
use super::endpoints::Endpoints;
use super::error::{StartError, log_failed};
use super::running::{Running, first_failure};
use super::start::start_reporting;
use crate::floating::child::Child;
use crate::manage::stopped;

const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// The pause after a failed start.
const RETRY_INTERVAL: Duration = Duration::from_secs(2);
/// How long requests in flight can keep the store of a stopped replica open.
const RELEASE_LIMIT: Duration = Duration::from_secs(60);

/// Why a replica does not run.
#[derive(Debug, thiserror::Error)]
enum Stop {
    #[error("mqadmin is replacing its store")]
    Claimed,
    #[error("{0}")]
    Fenced(String),
    #[error("{0}")]
    Rebuild(String),
    #[error("{0}")]
    StartFailed(String),
}

/// What ends a run of a replica.
enum Event {
    Failed(Failure),
    Claimed,
    /// The group has removed it, or has added it again.
    Membership {
        is_removed: bool,
    },
}

/// Loads the configuration of the broker with an index.
pub(super) type Load<'a> = &'a dyn Fn(usize) -> Result<Loaded<BrokerConfig>, config::Error>;

pub(super) struct Supervisor<'a> {
    pub(super) index: usize,
    pub(super) config: Loaded<BrokerConfig>,
    pub(super) endpoints: &'a Endpoints,
    pub(super) child: Option<&'a Child>,
    /// Whether the process has no other broker. It then exits instead of waiting for an operator.
    pub(super) is_alone: bool,
    pub(super) running: Option<Running>,
    pub(super) dormant: Option<Dormant>,
    /// Whether the group has removed the replica since the process started.
    pub(super) is_removed: bool,
    /// When the replica last stopped or failed to start in order to rebuild its log.
    pub(super) rebuilt_at: Option<Instant>,
}

impl Supervisor<'_> {
    /// Starts the broker, unless it has to wait for another store.
    pub(super) async fn start(&mut self) -> Result<(), StartError> {
        let _no_replacement = match self.directory().prepare_to_open() {
            Ok(gate) => gate,
            Err(error) if error.kind() == ErrorKind::WouldBlock => {
                self.report(&Stop::Claimed);
                return Ok(());
            }
            Err(error) => {
                return Err(log_failed(format!("cannot complete the replacement of the store: {error}")));
            }
        };
        if let Some(reason) = self.fence() {
            self.report(&Stop::Fenced(reason));
            return Ok(());
        }
        let root = &self.config.store_path_root_dir;
        if self.config.enable_dleger_commit_log && (self.is_removed || SavedReplica::is_removed(root)) {
            self.dormant = Some(Dormant::open(&self.config).await?);
            self.endpoints.removed(self.index);
            stopped::set(&self.config, None);
            info!(
                broker_name = self.config.broker_name,
                "the replica is stopped, because its group has removed it; it keeps its store, and starts if it is added again"
            );
            return Ok(());
        }
        let recovery = self.endpoints.recovery(self.index);
        let starting =
            start_reporting(self.config.clone(), Disk::real(), Clock::system(), recovery, self.child);
        let broker = match starting.await {
            Err(StartError::Rebuilding(reason)) => {
                self.report(&Stop::Rebuild(reason));
                self.rebuilt_at = Some(Instant::now());
                tokio::time::sleep(RETRY_INTERVAL).await;
                return Ok(());
            }
            started => started?,
        };
        // If one copy did not complete the log, the next would not either.
        if self.rebuilt_at.is_none() {
            broker.broker.context.replication.replace_log_if_incomplete();
        }
        self.endpoints.started(self.index, &broker);
        stopped::set(&self.config, None);
        broker.announce();
        self.running = Some(broker);
        Ok(())
    }

    /// Returns why the process must exit.
    pub(super) async fn run(&mut self, load: Load<'_>) -> String {
        loop {
            if let Some(event) = self.next_event().await {
                let reason = match event {
                    // The disk of a failed store may hang, so only a fence's failure leads to a read.
                    Event::Failed(failure) => {
                        match (failure.kind == FailureKind::Fenced).then(|| self.fence()).flatten() {
                            Some(reason) => Stop::Fenced(reason),
                            None if failure.kind == FailureKind::Rebuild => Stop::Rebuild(failure.reason),
                            None => return format!("the store failed: {failure}"),
                        }
                    }
                    Event::Claimed => Stop::Claimed,
                    Event::Membership { is_removed } => {
                        self.follow_membership(is_removed).await;
                        continue;
                    }
                };
                self.is_removed = false;
                if let Err(error) = self.stop(&reason).await {
                    return format!("the store failed, and its rebuild cannot be prepared: {error}");
                }
            }
            // A directory that an operator has moved away must not become an empty store.
            self.until(|directory| directory.exists() && !directory.is_claimed()).await;
            if let Err(reason) = self.restart(load).await {
                if self.is_alone && self.rebuilt_at.is_none_or(|at| at.elapsed() > RELEASE_LIMIT) {
                    return format!("broker {}: {reason}", self.config.broker_name);
                }
                self.report(&Stop::StartFailed(reason));
                tokio::time::sleep(RETRY_INTERVAL).await;
            }
        }
    }

    /// Returns `None` if the store is not open.
    async fn next_event(&self) -> Option<Event> {
        let (replication, failed) = match (&self.running, &self.dormant) {
            (Some(running), _) => (&running.broker.context.replication, &running.failed),
            (None, dormant) => dormant.as_ref().map(|dormant| (&dormant.replication, &dormant.failed))?,
        };
        Some(tokio::select! {
            biased;
            failure = first_failure(failed.clone()) => Event::Failed(failure),
            () = self.until(StoreDirectory::is_claimed), if self.config.enable_dleger_commit_log => Event::Claimed,
            () = replication.removed(), if self.running.is_some() => Event::Membership { is_removed: true },
            readmitted = replication.readmitted(), if self.running.is_none() => match readmitted {
                Ok(()) => Event::Membership { is_removed: false },
                Err(error) => Event::Failed(Failure { kind: FailureKind::Broken, reason: error.to_string() }),
            },
        })
    }

    /// Closes the store, and opens it again as a dormant replica or as a broker. After an error, the caller repeats the start.
    async fn follow_membership(&mut self, is_removed: bool) {
        self.is_removed = is_removed;
        self.endpoints.removed(self.index);
        // Clients may still have a route to a removed replica.
        let (_patient, hurry) = watch::channel(!is_removed);
        if let Err(error) = self.close(hurry).await {
            warn!(broker_name = self.config.broker_name, %error, "the store did not close cleanly");
        }
        let deadline = Instant::now() + RELEASE_LIMIT;
        while matches!(self.start().await, Err(StartError::Log(_))) && Instant::now() < deadline {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    /// Stops the broker or the dormant replica, and closes the store.
    pub(super) fn close(
        &mut self,
        hurry: watch::Receiver<bool>,
    ) -> impl Future<Output = Result<(), quorate_replication::Error>> + use<> {
        let open = (self.running.take(), self.dormant.take());
        async move {
            match open {
                (Some(broker), _) => broker.leave(hurry).await,
                (None, Some(dormant)) => dormant.replication.stop().await,
                (None, None) => Ok(()),
            }
        }
    }

    async fn stop(&mut self, reason: &Stop) -> Result<(), quorate_replication::Error> {
        self.report(reason);
        let stopped = self.close(watch::channel(true).1).await;
        if let Stop::Rebuild(_) = reason {
            self.rebuilt_at = Some(Instant::now());
            return stopped;
        }
        // A fenced store rejects the last checkpoint.
        if let (Err(error), Stop::Claimed) = (stopped, reason) {
            warn!(broker_name = self.config.broker_name, %error, "the store did not close cleanly");
        }
        Ok(())
    }

    /// Reads the configuration again, as a new process would.
    async fn restart(&mut self, load: Load<'_>) -> Result<(), String> {
        if self.fence().is_none() {
            self.config = load(self.index).map_err(|error| error.to_string())?;
        }
        self.start().await.map_err(|error| error.to_string())
    }

    /// Returns why the store is fenced, if the process continues without this replica.
    fn fence(&self) -> Option<String> {
        let continues = self.config.enable_dleger_commit_log && !self.is_alone;
        continues.then(|| SavedReplica::fence(&self.config.store_path_root_dir)).flatten()
    }

    fn directory(&self) -> StoreDirectory {
        StoreDirectory::new(
            &self.config.store_path_root_dir,
            &self.config.store_path_commit_log,
            Disk::real(),
        )
    }

    async fn until(&self, condition: fn(&StoreDirectory) -> bool) {
        loop {
            tokio::time::sleep(POLL_INTERVAL).await;
            let directory = self.directory();
            if spawn_blocking(move || condition(&directory)).await.unwrap_or(false) {
                return;
            }
        }
    }

    fn report(&self, stop: &Stop) {
        let (broker_name, reason) = (&self.config.broker_name, stop.to_string());
        self.endpoints.refused(self.index, reason.clone());
        match (stopped::set(&self.config, Some(&reason)), stop) {
            (false, _) => {}
            (true, Stop::Claimed) => info!(broker_name, reason, "the replica is stopped"),
            (true, _) => error!(
                broker_name,
                reason, "the replica is stopped; the other brokers of this process continue"
            ),
        }
    }
}
