//! Schedules the copy: records continuously, and the tables whenever the records have caught up with them.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use quorate_base::env::{lock, spawn_blocking};
use quorate_base::model::{DataVersion, QueueId, Topic, system_topic};
use quorate_metadata::import::{ImportChange, Seal};
use quorate_protocol::remoting::Client;
use quorate_protocol::remoting::body::Comparison;
use quorate_replication::{Deliveries, LeaderPermit};
use tokio::time::Instant;
use tracing::warn;

use super::copier::Copier;
use super::error::{ImportError, Result, START_OVER};
use super::survey::SourceQueues;
use super::{backlogs, compare};
use crate::context::{Context, blocking};
use crate::migration::calls::source::Source;
use crate::migration::calls::tables::Tables;
use crate::migration::steps::Steps;

/// How often a copy that has caught up looks for new records. The cut has to copy those of one interval.
const POLL_INTERVAL: Duration = Duration::from_millis(50);
const RETRY_INTERVAL: Duration = Duration::from_millis(500);
const TABLES_INTERVAL: Duration = Duration::from_secs(1);
/// Large tables are requested less often: the pause is this many times as long as their transfer.
const TABLES_PAUSE_FACTOR: u32 = 10;
const CLOSING_ROUNDS_MAX: usize = 4;
const STEP_BYTES: u64 = 4 << 20;
/// Under a rate limit.
const STEPS_PER_SECOND: u64 = 10;

#[derive(Debug, Default, Clone)]
pub(crate) struct CopyStatus {
    pub(crate) copied_bytes: u64,
    pub(crate) total_bytes: u64,
    pub(crate) lag_bytes: u64,
    pub(crate) messages: u64,
    pub(crate) is_caught_up: bool,
    /// The error that is being retried.
    pub(crate) trouble: Option<String>,
}

/// The copy of one source in one term. All methods are cancel safe.
pub(crate) struct Importer {
    context: Arc<Context>,
    permit: LeaderPermit,
    client: Client,
    address: String,
    bytes_per_second: AtomicU64,
    status: Mutex<CopyStatus>,
    /// Taken out while it is used, so that an interruption drops it.
    run: tokio::sync::Mutex<Option<Run>>,
    /// The version of the source's topics at the last survey.
    surveyed: Mutex<Option<DataVersion>>,
    deliveries: Arc<Mutex<Deliveries>>,
}

impl std::fmt::Debug for Importer {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Importer").field("address", &self.address).finish_non_exhaustive()
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Round {
    Comparison,
    Rehearsal,
    Final,
}

struct Run {
    copier: Copier,
    /// Waits for the records.
    report: Option<Report>,
    next_report: Instant,
}

/// The state of the source before its log reached `end`.
struct Report {
    tables: Tables,
    survey: Option<SourceQueues>,
    end: u64,
}

/// Fails if the group has messages that are not a copy.
pub(crate) fn check_empty(context: &Context) -> std::result::Result<(), String> {
    if context.metadata.import().is_started() {
        return Ok(());
    }
    let mut used = None;
    context.store().queues().visit("", |queue| {
        if queue.topic.as_str() != system_topic::RAFT_LOG && queue.max.0 > 0 {
            used.get_or_insert(queue.topic);
        }
    });
    match used {
        Some(topic) => Err(format!(
            "this group is not empty: it has messages of topic {topic}; start its replicas with empty stores"
        )),
        None => Ok(()),
    }
}

impl Importer {
    pub(crate) fn new(context: Arc<Context>, permit: LeaderPermit, client: Client, address: String) -> Self {
        Self {
            context,
            permit,
            client,
            address,
            bytes_per_second: AtomicU64::new(0),
            status: Mutex::default(),
            run: tokio::sync::Mutex::default(),
            surveyed: Mutex::default(),
            deliveries: Arc::default(),
        }
    }

    /// Limits [`Self::follow`]. 0 is unlimited.
    pub(crate) fn set_rate(&self, bytes_per_second: u64) {
        self.bytes_per_second.store(bytes_per_second, Ordering::Relaxed);
    }

    pub(crate) fn status(&self) -> CopyStatus {
        let (status, copied) = (lock(&self.status).clone(), self.context.metadata.import().copied());
        let (copied_bytes, messages) =
            copied.map_or((0, 0), |copied| (copied.end - copied.start, copied.messages));
        CopyStatus { copied_bytes, messages, total_bytes: status.total_bytes.max(copied_bytes), ..status }
    }

    /// Copies until the term ends or an error is fatal.
    pub(crate) async fn follow(&self) -> ImportError {
        loop {
            let started = Instant::now();
            match Box::pin(self.step()).await.map_err(|error| self.classify(error)) {
                Ok(bytes) => self.pace(started, bytes).await,
                Err(ImportError::Transient(reason)) => {
                    self.report_trouble(reason);
                    tokio::time::sleep(RETRY_INTERVAL).await;
                }
                Err(error) => return error,
            }
        }
    }

    /// Catches up with the running source, and compares every queue and table.
    pub(crate) async fn compare(&self) -> Result<Comparison> {
        Ok(self.round(Round::Comparison, &mut Steps::default()).await?.0)
    }

    /// Catches up just before a cut. Otherwise the pause would include all that has changed since the tables were last read, and
    /// the reopening of a copy that was interrupted. It compares the queues only if topics have changed since the last survey.
    pub(crate) async fn rehearse(&self) -> Result<Comparison> {
        Ok(self.round(Round::Rehearsal, &mut Steps::default()).await?.0)
    }

    /// Completes the copy of a fenced source. It compares the queues only if topics have changed since the last survey.
    /// Also returns the copied end of the source's log.
    pub(crate) async fn finish(&self, steps: &mut Steps) -> Result<(Comparison, u64)> {
        self.round(Round::Final, steps).await
    }

    async fn round(&self, round: Round, steps: &mut Steps) -> Result<(Comparison, u64)> {
        Box::pin(self.catch_up(round, steps)).await.map_err(|error| self.classify(error))
    }

    /// A leader that has lost its majority rejects writes, but can regain it in the same term.
    fn classify(&self, error: ImportError) -> ImportError {
        match error {
            _ if !self.context.replication.is_valid(self.permit) => ImportError::NotLeader,
            ImportError::NotLeader => ImportError::Transient(error.to_string()),
            _ => error,
        }
    }

    fn report_trouble(&self, reason: String) {
        let mut status = lock(&self.status);
        if status.trouble.as_ref() != Some(&reason) {
            warn!(reason, "cannot copy from the source of the migration; will retry");
        }
        (status.trouble, status.is_caught_up) = (Some(reason), false);
    }

    /// Waits after a step. A new rate applies at once.
    async fn pace(&self, started: Instant, bytes: u64) {
        let least = if lock(&self.status).lag_bytes == 0 { POLL_INTERVAL } else { Duration::ZERO };
        loop {
            let micros =
                bytes.saturating_mul(1_000_000).checked_div(self.bytes_per_second.load(Ordering::Relaxed));
            let left =
                Duration::from_micros(micros.unwrap_or(0)).max(least).saturating_sub(started.elapsed());
            if left.is_zero() {
                return;
            }
            tokio::time::sleep(left.min(POLL_INTERVAL)).await;
        }
    }

    async fn resume(&self, run: Option<Run>) -> Result<Run> {
        if let Some(run) = run {
            return Ok(run);
        }
        let source = Source::connect(&self.client, &self.address).await?;
        let copier = Copier::open(Arc::clone(&self.context), self.permit, source).await?;
        Ok(Run { copier, report: None, next_report: Instant::now() })
    }

    /// Returns the number of bytes that it has copied.
    async fn step(&self) -> Result<u64> {
        let mut slot = self.run.lock().await;
        let mut run = self.resume(slot.take()).await?;
        if run.report.is_none() && run.next_report <= Instant::now() {
            run.report = Some(self.fetch(&mut run, false).await?);
        } else {
            run.copier.poll().await?;
        }
        let from = run.copier.position();
        let start = self.context.metadata.import().copied().map_or(from, |copied| copied.start);
        lock(&self.status).total_bytes = run.copier.extent.end.saturating_sub(start);
        match self.bytes_per_second.load(Ordering::Relaxed) {
            0 => run.copier.copy(STEP_BYTES).await?,
            rate => {
                run.copier.copy(STEP_BYTES.min(rate / STEPS_PER_SECOND)).await?;
                run.copier.writer.flush().await?;
            }
        }
        let to = run.copier.position();
        if let Some(report) = run.report.take_if(|report| report.end <= to) {
            self.apply(&mut run.copier, &report).await?;
        }
        self.publish(&run.copier);
        *slot = Some(run);
        Ok(to - from)
    }

    async fn catch_up(&self, round: Round, steps: &mut Steps) -> Result<(Comparison, u64)> {
        steps.begin("reading the tables");
        let mut slot = self.run.lock().await;
        let mut run = self.resume(slot.take()).await?;
        run.report = None;
        let report = self.fetch(&mut run, round == Round::Comparison).await?;
        steps.begin("copying the last records");
        if round == Round::Final {
            run.copier.settle().await?;
        }
        run.copier.copy(u64::MAX).await?;
        steps.begin("applying the tables");
        self.apply(&mut run.copier, &report).await?;
        steps.begin("comparing");
        let comparison = self.compare_with(&run.copier.source, &report, round).await?;
        // Freeing a million offsets takes time that the pause does not have.
        let freed = spawn_blocking(move || drop(report));
        if round == Round::Final {
            let (_, index) = self.context.local_bounds(&Topic::new(system_topic::RAFT_LOG), QueueId(0));
            let seal = Seal { index: index.0, position: self.context.store().dispatched().0 };
            run.copier.writer.change(vec![ImportChange::Seal(seal).into()]).await?;
        } else {
            freed.await.map_err(|error| error.to_string())?;
            // A cut may follow, and should not have to copy what has arrived meanwhile.
            for _ in 0..CLOSING_ROUNDS_MAX {
                run.copier.refresh().await?;
                let started = Instant::now();
                run.copier.copy(u64::MAX).await?;
                if started.elapsed() <= POLL_INTERVAL {
                    break;
                }
            }
        }
        self.publish(&run.copier);
        let end = run.copier.position();
        *slot = Some(run);
        Ok((comparison, end))
    }

    async fn compare_with(&self, source: &Source, report: &Report, round: Round) -> Result<Comparison> {
        let mut comparison = Comparison::default();
        if let Some(survey) = &report.survey {
            comparison = compare::queues(&self.context, source, survey).await?;
            if round == Round::Comparison {
                backlogs::compare(&self.context, source, survey, &report.tables, &mut comparison).await?;
            }
        }
        if !comparison.differences.is_empty() {
            comparison.notes.push(format!(
                "a crash or an election can change the queues of the source; if it has had one since the copy began, {START_OVER}"
            ));
        }
        if round != Round::Rehearsal {
            compare::tables(&self.context, &report.tables, &mut comparison);
        }
        Ok(comparison)
    }

    async fn fetch(&self, run: &mut Run, needs_survey: bool) -> Result<Report> {
        let (started, source) = (Instant::now(), Arc::clone(&run.copier.source));
        let tables = Box::pin(Tables::fetch(&source)).await?;
        // Only a survey shows a topic that was recreated and has no new message.
        let is_changed = *lock(&self.surveyed) != Some(tables.topics.data_version);
        let survey = match needs_survey || is_changed {
            true => Some(SourceQueues::fetch(&self.context, &source, &tables).await?),
            false => None,
        };
        if let Some(survey) = &survey {
            run.copier.probe(survey);
        }
        run.next_report = Instant::now() + TABLES_INTERVAL.max(started.elapsed() * TABLES_PAUSE_FACTOR);
        run.copier.refresh().await?;
        Ok(Report { tables, survey, end: run.copier.extent.end })
    }

    async fn apply(&self, copier: &mut Copier, report: &Report) -> Result<()> {
        copier.apply(&report.tables, report.survey.as_ref()).await?;
        *lock(&self.surveyed) = Some(report.tables.topics.data_version);
        let (context, deliveries) = (Arc::clone(&self.context), Arc::clone(&self.deliveries));
        let found = blocking(move || Ok(lock(&deliveries).find(&context.metadata, context.store())?)).await;
        let (changes, _) = found.map_err(|error| error.to_string())?;
        copier.writer.change(changes).await
    }

    fn publish(&self, copier: &Copier) {
        let lag_bytes = copier.extent.end.saturating_sub(copier.position());
        let mut status = lock(&self.status);
        (status.lag_bytes, status.is_caught_up, status.trouble) = (lag_bytes, lag_bytes == 0, None);
    }
}
