//! `promoteStandby`.

use std::time::Duration;

use anyhow::{Result, bail};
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
    /// The majority is lost: make the replica at -b a new group of one, and fence all other members. What it has not copied is lost
    #[arg(long)]
    force: bool,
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
            return print_promoted(&promote_by_force(session, group, address, within).await?, out);
        }
        let done = switch(session, target, &self.ids, within).await?;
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

fn print_promoted(promoted: &Promoted, out: &mut Output<'_>) -> Result<()> {
    let Promoted { group, peer_id, takeover } = promoted;
    let last = Point { index: takeover.last_index, time_ms: takeover.last_stored_ms };
    out.line(format_args!(
        "n{peer_id} is the only member of a new incarnation of {group}; add members with addPeer."
    ))?;
    out.line(format_args!(
        "It had copied the log up to {last}, which ends at position {}.",
        takeover.log_end
    ))?;
    let contact = match takeover.leader_silent_ms {
        Some(ms) => format!("last heard from a leader {:.1} s ago", ms as f64 / 1000.0),
        None => "has not heard from a leader since it started".into(),
    };
    out.line(format_args!(
        "Everything that the old group stored later is lost: at least {} entries. n{peer_id} {contact}.",
        takeover.missing_entries_min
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
