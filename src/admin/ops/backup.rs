//! Copies the log of a running Raft group to a bucket.

use std::time::Duration;

use anyhow::{Context as _, Result, anyhow, bail, ensure};
use bytes::Bytes;
use futures_util::future::BoxFuture;
use quorate_base::model::LogExtent;
use quorate_client::response::WithBody;
use quorate_client::{Role, Standing, request};
use quorate_protocol::remoting::ResponseCode;
use quorate_protocol::remoting::body::RaftStatus;
use quorate_protocol::remoting::header::{RaftReadLogRequestHeader, RaftReadLogResponseHeader};
use quorate_remote::archive::{Point, Resume, Source, Upload, folder_of, write_label};
use quorate_remote::bucket::{Bucket, is_request_failure};
use quorate_remote::mark::Mark;
use serde::Serialize;

use super::health::survey::{Scope, Survey};
use crate::client::{CALL_TIMEOUT, Problems, RaftTarget, Session, is_refused, statuses_of};

/// One read can wait for a cold disk.
const READ_TIMEOUT: Duration = Duration::from_secs(60);
/// A follower that lacks more bytes than this may not catch up before the backup reads it.
const FOLLOWER_LAG_MAX: u64 = 64 << 20;
/// Each attempt continues the previous one, at the next replica.
const ATTEMPTS_MAX: usize = 3;

/// Returns the function that receives the bytes copied so far, given the bytes to copy.
pub(crate) type Progress<'a> = &'a dyn Fn(u64) -> Box<dyn FnMut(u64) + Send>;

#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Backup {
    pub(crate) group: String,
    /// The replica that was read.
    pub(crate) source: String,
    pub(crate) copied_bytes: u64,
    pub(crate) newest: Point,
}

/// The end of a group's log at one moment, which includes everything that was acknowledged before.
pub(crate) struct Plan {
    /// The replicas, with followers first.
    sources: Vec<String>,
    /// What the first of them has reported.
    extent: Result<LogExtent>,
}

impl Plan {
    pub(crate) async fn take(session: &Session, target: RaftTarget<'_>) -> Result<Self> {
        let sources = sources(session, target).await?;
        let first = sources.first().context("the group has no registered replica")?;
        Ok(Self { extent: session.ask(first, request::raft_get_log_extent()).await, sources })
    }

    /// Copies what the bucket lacks. After a failure it continues at the next replica, up to that one's end.
    pub(crate) async fn run(
        self,
        session: &Session,
        bucket: &Bucket,
        progress: Progress<'_>,
        problems: &mut Problems,
    ) -> Result<Backup> {
        let (mut attempts, mut planned) =
            (self.sources.iter().cycle().take(ATTEMPTS_MAX).peekable(), Some(self.extent));
        while let Some(address) = attempts.next() {
            let attempt = async {
                let extent = match planned.take() {
                    Some(extent) => extent?,
                    None => session.ask(address, request::raft_get_log_extent()).await?,
                };
                copy(&Replica { session, address }, extent, bucket, progress, problems).await
            };
            match attempt.await {
                // The request has had its retries, and another replica would not help.
                Err(error) if is_request_failure(&error) => return Err(error),
                Err(error)
                    if attempts.peek().is_some() && !is_refused(&error, ResponseCode::NoPermission) =>
                {
                    problems.notice(format_args!("{error:#}; trying again"));
                }
                result => return result,
            }
        }
        bail!("the group has no registered replica")
    }
}

/// Returns the names of all groups, including those that are running without routes. A group without Raft is a problem.
pub(crate) async fn all_groups(session: &Session, problems: &mut Problems) -> Result<Vec<String>> {
    let survey = Survey::take(session, &Scope::default()).await?;
    survey.require_routes()?;
    ensure!(!survey.groups.is_empty(), "the name servers list no broker group");
    let (raft, classic): (Vec<_>, Vec<_>) = survey
        .groups
        .into_iter()
        .partition(|group| group.members.is_empty() || group.replicas().next().is_some());
    for group in classic {
        problems.problem(&anyhow!(
            "{} is not a Raft group, so it has no backup; copy its store, and name the other groups with -g",
            group.name
        ));
    }
    Ok(raft.into_iter().map(|group| group.name).collect())
}

/// Describes the lag that a leader reports, and its cause. A new leader does not know how far its predecessor got.
pub(crate) fn archive_lag(leader: &RaftStatus, seconds: impl std::fmt::Display) -> String {
    let cause = leader.archive_error.as_ref().map(|error| format!(": {error}")).unwrap_or_default();
    match leader.archived_index {
        Some(_) => format!("the archive is {seconds} s behind{cause}"),
        None => format!(
            "the archive's lag is unknown until this leader completes an upload; it is at least {seconds} s behind{cause}"
        ),
    }
}

/// Returns the replicas that respond: first the followers that have applied the most, then the leader.
async fn sources(session: &Session, target: RaftTarget<'_>) -> Result<Vec<String>> {
    let (mut statuses, mut failure) = (Vec::new(), None);
    for (address, status) in statuses_of(session, &target.addresses(session).await?, CALL_TIMEOUT).await {
        match status {
            Ok(status) => statuses.push((address, status)),
            Err(error) => failure = Some(error),
        }
    }
    target.check_name(&statuses)?;
    if let Some(error) = failure.filter(|_| statuses.is_empty()) {
        return Err(error);
    }
    let leader_end = statuses.iter().map(|(_, status)| status.log_end).max().unwrap_or(0);
    statuses.sort_by_key(|(_, status)| {
        let follows = Role::of(status) == Role::Follower
            && status.leader_id.is_some()
            && leader_end - status.log_end < FOLLOWER_LAG_MAX;
        (!follows, !status.is_leader(), status.log_min, u64::MAX - status.applied_index)
    });
    Ok(statuses.into_iter().map(|(address, _)| address).collect())
}

async fn copy(
    replica: &Replica<'_>,
    extent: LogExtent,
    bucket: &Bucket,
    progress: Progress<'_>,
    problems: &mut Problems,
) -> Result<Backup> {
    let mark = Mark::of_folder(&folder_of(&extent.group, extent.incarnation.as_deref()));
    mark.create(bucket).await?;
    let upload = Upload::plan((bucket, &mark), replica, &extent, Resume::FromListing).await?;
    write_label(bucket, &extent).await?;
    if upload.is_first {
        problems.notice(format_args!(
            "{bucket} has no earlier backup of this incarnation; if it should have one, check that it is mounted"
        ));
    }
    if let Some(point) = upload.gap_after {
        problems.notice(format_args!(
            "the backup has a gap after {point}, because retention has deleted the next entries; back up more often than fileReservedTime"
        ));
    }
    let (mut report, mut copied_bytes) = (progress(upload.bytes()), 0);
    let mut advance = |_, copied| {
        copied_bytes = copied;
        report(copied);
    };
    let newest =
        upload.run(&mut advance).await?.ok_or_else(|| anyhow!("{} has an empty log", replica.address))?;
    Ok(Backup { group: extent.group.clone(), source: replica.address.to_owned(), copied_bytes, newest })
}

struct Replica<'a> {
    session: &'a Session,
    address: &'a str,
}

impl Replica<'_> {
    async fn read(&self, header: RaftReadLogRequestHeader) -> Result<Bytes> {
        let (mut pages, mut skip) = (Vec::new(), 0);
        loop {
            let request = request::raft_read_log(&RaftReadLogRequestHeader { skip, ..header });
            let WithBody { header: RaftReadLogResponseHeader { total }, body: page } =
                self.session.ask_within(self.address, request, READ_TIMEOUT).await?;
            if skip == 0 && page.len() == total {
                return Ok(page);
            }
            ensure!(!page.is_empty(), "{} returned {skip} of {total} bytes", self.address);
            skip += page.len();
            pages.push(page);
            if skip >= total {
                return Ok(pages.concat().into());
            }
        }
    }
}

impl Source for Replica<'_> {
    fn entries(&self, first_index: u64, last_index: u64) -> BoxFuture<'_, Result<Bytes>> {
        Box::pin(self.read(RaftReadLogRequestHeader { first_index, last_index, ..Default::default() }))
    }

    fn snapshot(&self, position: u64) -> BoxFuture<'_, Result<Bytes>> {
        Box::pin(self.read(RaftReadLogRequestHeader { snapshot: Some(position), ..Default::default() }))
    }
}
