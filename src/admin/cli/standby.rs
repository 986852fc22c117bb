//! `promoteStandby`.

use std::time::Duration;

use anyhow::{Result, bail};
use quorate_protocol::remoting::header::RaftPromoteByForceRequestHeader;
use quorate_remote::archive::Point;

use super::raft::Target;
use crate::client::{RaftTarget, Session};
use crate::ops::raft::peer_id;
use crate::ops::standby::{Promoted, promote_by_force, switch};
use crate::program::Output;

/// Options of `promoteStandby`.
#[derive(Debug, clap::Args)]
pub(super) struct PromoteStandby {
    #[command(flatten)]
    target: Target,
    /// The replicas that vote from now on, for example n3,n4,n5; the other voters become standbys [default: all standbys]
    #[arg(short = 'i', long = "peerIds", value_parser = peer_id, value_delimiter = ',', conflicts_with = "force")]
    ids: Vec<u64>,
    /// The majority is lost: make the replica at -b a new group of one, and fence all other members. What neither it nor the archive has is lost
    #[arg(long)]
    force: bool,
    /// With --force, do not apply the entries that only the archive has
    #[arg(long = "skipArchive", requires = "force")]
    skip_archive: bool,
    /// With --force, show what the new group would keep, without changing anything
    #[arg(long, requires = "force")]
    dry_run: bool,
    /// Switch even if a new voter's retention settings differ, or it cannot use the tier or the archive
    #[arg(long, conflicts_with = "force")]
    skip_checks: bool,
    /// Seconds to wait for each step
    #[arg(short = 'w', long = "timeout", default_value_t = 120)]
    timeout: u64,
}

impl PromoteStandby {
    pub(super) async fn run(self, session: &Session, out: &mut Output<'_>) -> Result<()> {
        let (target, within) = (self.target.group(), Duration::from_secs(self.timeout));
        if self.force {
            let RaftTarget { group, broker: Some(address) } = target else {
                bail!("--force needs the address of the replica to promote: -b HOST:PORT");
            };
            let header =
                RaftPromoteByForceRequestHeader { dry_run: self.dry_run, skip_archive: self.skip_archive };
            return print_promoted(
                &promote_by_force(session, group, address, header, within).await?,
                self.dry_run,
                out,
            );
        }
        let done = switch(session, target, &self.ids, self.skip_checks, within).await?;
        let leader = &done.leader;
        out.line(format_args!(
            "n{} at {} leads {} in term {}.",
            leader.leader_id, leader.leader, leader.group, leader.term
        ))?;
        out.line(format_args!(
            "Voters: {}. New standbys: {}. Nothing was lost.",
            names(&done.voters),
            names(&done.standbys)
        ))?;
        out.json(&done)
    }
}

fn print_promoted(promoted: &Promoted, dry_run: bool, out: &mut Output<'_>) -> Result<()> {
    let Promoted { group, peer_id, takeover } = promoted;
    let last = Point { index: takeover.last_index, time_ms: takeover.last_stored_ms };
    if let Some(error) = &takeover.archive_error {
        out.notice(format_args!("cannot read the archive, which may hold later entries: {error}"));
    }
    if let Some(reason) = &takeover.unrouted {
        out.notice(format_args!("the new group is not routed until you run mqadmin claimName: {reason}"));
    }
    if dry_run {
        out.line(format_args!(
            "n{peer_id} has the log of {group} up to {last}, and would add {} entries from the archive. Everything later would be \
             lost. It would fence: {}.",
            takeover.archived_entries,
            names(&takeover.fenced)
        ))?;
        return out.json(promoted);
    }
    out.line(format_args!(
        "n{peer_id} is the only member of a new incarnation of {group}; add members with addPeer."
    ))?;
    out.line(format_args!(
        "It had copied the log up to {last}, which ends at position {}.",
        takeover.log_end
    ))?;
    if takeover.archived_entries > 0 {
        out.line(format_args!("The last {} entries came from the archive.", takeover.archived_entries))?;
    }
    let lost = match takeover.missing_entries_min {
        0 => "an unknown number of".into(),
        count => format!("at least {count}"),
    };
    let contact = match takeover.leader_silent_ms {
        Some(ms) => format!("last heard from a leader {:.1} s ago", ms as f64 / 1000.0),
        None => "has not heard from a leader since it started".into(),
    };
    out.line(format_args!(
        "Everything that the old group stored later is lost: {lost} entries. n{peer_id} {contact}."
    ))?;
    out.line(format_args!(
        "Fenced stores: {}. These replicas can return only with empty stores.",
        names(&takeover.fenced)
    ))?;
    out.json(promoted)
}

fn names(ids: &[u64]) -> String {
    if ids.is_empty() {
        "none".into()
    } else {
        Vec::from_iter(ids.iter().map(|id| format!("n{id}"))).join(", ")
    }
}
