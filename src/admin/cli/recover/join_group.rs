//! `joinGroup`.

use std::time::Duration;

use anyhow::{Context as _, Result, bail, ensure};
use quorate_base::env::Disk;
use quorate_client::request;
use quorate_config::BrokerConfig;
use quorate_protocol::remoting::body::RaftStatus;
use quorate_protocol::remoting::header::RaftAddPeerRequestHeader;
use quorate_store::NewStore;
use serde_json::{Value, json};

use super::options::{ReplicaOptions, for_each, print_kept, with_name_servers};
use crate::cli::offline::promote::store_config;
use crate::cli::raft::Target;
use crate::client::Session;
use crate::ops::broker::settings;
use crate::ops::local_replica::{LocalReplica, UsedStore};
use crate::program::Output;

/// Options of `joinGroup`.
#[derive(Debug, clap::Args)]
pub(in crate::cli) struct JoinGroup {
    #[command(flatten)]
    replica: ReplicaOptions,
    /// Contact this replica (HOST:PORT) of the new group instead of querying the name server
    #[arg(short = 'b', long = "brokerAddr")]
    broker: Option<String>,
    /// Join as a standby
    #[arg(long)]
    standby: bool,
    /// Set aside a store that the group does not record as replaced: that of another incarnation, as after a conversion, or that of
    /// a replica which reports two histories
    #[arg(long)]
    force: bool,
    /// Show what would be set aside, without changing anything
    #[arg(long)]
    dry_run: bool,
    /// Seconds to wait for the replica to catch up
    #[arg(short = 'w', long = "timeout", default_value_t = 3600)]
    timeout: u64,
}

impl JoinGroup {
    pub(in crate::cli) async fn run(self, session: &Session, out: &mut Output<'_>) -> Result<()> {
        let replicas = self.replica.load()?;
        ensure!(
            self.broker.is_none() || replicas.len() == 1,
            "-b names a replica of one group; choose that group with -g"
        );
        for_each(&replicas, out, async |replica, out| self.join(session, replica, out).await).await
    }

    async fn join(&self, session: &Session, replica: &LocalReplica, out: &mut Output<'_>) -> Result<Value> {
        let (config, id) = (&replica.config, replica.id);
        let (session, group) = (&with_name_servers(session, config), &config.broker_name);
        let target = Target { group: Some(group.clone()), broker: self.broker.clone() };
        let (address, leader) = target.group().leader(session).await.context("found no group to join")?;
        if let Some(reason) = &leader.unrouted {
            bail!("the group at {address} does not own the name {group}: {reason}");
        }
        let replacement = (!self.dry_run).then(|| replica.begin_replacement()).transpose()?;
        let (store, member) =
            (replica.inspect(session).await?, leader.members.iter().find(|member| member.id == id));
        let loss = match &store {
            Some(store) => self.judge(store, &leader)?,
            None if replica.directory.has_records()? => {
                ensure!(
                    member.is_none(),
                    "n{id} is a member of {group}, but its store lacks the Raft state; see \"Replace a dead disk\" in docs/operate/maintenance.md"
                );
                Some("the messages that its conversion did not include".into())
            }
            None => None,
        };
        let is_standby = member.map_or(self.standby, |member| member.standby);
        let (role, mut kept) = (if is_standby { "standby" } else { "voter" }, Vec::new());
        let incarnation = leader.incarnation.as_deref().unwrap_or("none");
        if store.is_some() && loss.is_none() && member.is_some_and(|member| member.voter || member.standby) {
            out.line(format_args!(
                "n{id} is already a {role} of {group}, incarnation {incarnation}. Nothing was changed."
            ))?;
        } else {
            check_settings(session, config, &address, &leader).await?;
            out.line(format_args!(
                "n{id} joins incarnation {incarnation} of {group}, which n{} at {address} leads.",
                leader.id
            ))?;
            if let Some(loss) = &loss {
                check_space(config, &leader)?;
                out.line(format_args!(
                    "The store in {} is set aside. The group has lost {loss}.",
                    config.store_path_root_dir.display()
                ))?;
            }
            if let Some(replacement) = replacement {
                // A stopped replica waits for a directory that an operator has moved away.
                if loss.is_some() || !replica.directory.exists() {
                    kept = replica.replace(replacement).await?;
                    print_kept(&kept, out)?;
                }
                let join = match member {
                    Some(_) => request::raft_rejoin_with_address,
                    None if is_standby => request::raft_add_standby,
                    None => request::raft_add_peer,
                };
                let own = config
                    .raft_peers()
                    .into_iter()
                    .find(|peer| peer.id == id)
                    .context("dLegerPeers lacks dLegerSelfId")?;
                let request = join(&RaftAddPeerRequestHeader { peer_id: id, peer_address: own.address });
                let added = target
                    .ask_with_progress(session, &request, Duration::from_secs(self.timeout), id, out)
                    .await;
                added.with_context(|| {
                    format!(
                        "n{id} has not joined yet (check that its broker is running, and repeat the command)"
                    )
                })?;
                out.line(format_args!("n{id} is a {role} of {group}."))?;
            }
        }
        Ok(json!({
            "group": group, "incarnation": leader.incarnation, "peerId": id, "leader": address, "lost": loss, "oldStore": kept,
            "dryRun": self.dry_run,
        }))
    }

    /// Returns what only the store may have if it must be set aside, or `None` if it is a member's.
    fn judge(&self, UsedStore { saved, running }: &UsedStore, leader: &RaftStatus) -> Result<Option<String>> {
        let (id, group, lineage) = (saved.id, &leader.group, leader.lineage.clone().unwrap_or_default());
        let is_fenced =
            saved.is_fenced || lineage.replaced_stores.contains(&format!("{:032x}", saved.identity));
        if let Some(own) = running.as_ref().filter(|own| own.divergence.is_some() && !is_fenced) {
            ensure!(
                self.force,
                "this store has committed entries that n{} lacks, so it is kept; to give up their messages, add --force",
                leader.id
            );
            return Ok(Some(format!(
                "the entries that only this history has, which ends at entry {}",
                own.committed_index
            )));
        }
        if leader.members.iter().any(|member| member.id == id) {
            ensure!(
                !is_fenced,
                "this store was replaced, but the group that n{} leads has a member n{id}; use another dLegerSelfId, or name the new group with -b",
                leader.id
            );
            // A learner may still be applying the entries of an earlier incarnation.
            let is_other = running.as_ref().is_some_and(|own| own.incarnation != leader.incarnation);
            ensure!(
                !is_other || !leader.members.iter().any(|member| member.id == id && member.voter),
                "this replica runs in another incarnation than the n{id} of the group that n{} leads; check mqadmin health",
                leader.id
            );
            return Ok(None);
        }
        ensure!(
            saved.incarnation != leader.incarnation,
            "this store belongs to the current incarnation of {group}, so it is kept; add n{id} with mqadmin addPeer"
        );
        // The saved incarnation can be older than the store's log.
        let is_replaced =
            running.is_some() && saved.incarnation.as_ref().is_some_and(|own| lineage.replaces.contains(own));
        ensure!(
            is_fenced || is_replaced || self.force,
            "the group that n{} leads does not record that it replaced this store, so it is kept; if that group is the right one, add --force",
            leader.id
        );
        let parent = lineage.parent.filter(|parent| parent.incarnation == saved.incarnation);
        Ok(Some(match parent.zip(saved.committed_index) {
            Some((parent, last)) => format!(
                "its {} committed entries after entry {}",
                last.saturating_sub(parent.fork_index),
                parent.fork_index
            ),
            None => "the messages that only this store's incarnation has".into(),
        }))
    }
}

/// Fails if an empty replica with these settings could not join.
async fn check_settings(
    session: &Session,
    config: &BrokerConfig,
    address: &str,
    leader: &RaftStatus,
) -> Result<()> {
    let others =
        Vec::from_iter(leader.members.iter().filter(|member| Some(member.id) != config.raft_self_id()));
    ensure!(
        config.raft_peers().len() > 1,
        "dLegerPeers lists no other replica, so an empty store would start a group of its own; add {}",
        Vec::from_iter(others.iter().map(|member| format!("n{}-{}", member.id, member.raft_address)))
            .join(";")
    );
    if let Some(bytes) = settings(session, address).await?.get("mappedFileSizeCommitLog") {
        ensure!(
            *bytes == config.mapped_file_size_commit_log.to_string(),
            "the group needs mappedFileSizeCommitLog={bytes}; set it in this replica's file"
        );
    }
    Ok(())
}

/// The old store stays on the disk, and a full disk would make every group on it delete messages.
fn check_space(config: &BrokerConfig, leader: &RaftStatus) -> Result<()> {
    let space = NewStore::space_at(&config.store_path_commit_log, &store_config(config), &Disk::real())?;
    let needed =
        leader.log_end.saturating_sub(leader.log_min) + 2 * u64::from(config.mapped_file_size_commit_log);
    ensure!(
        needed <= space,
        "the group's log needs {} MiB, but only {} MiB are available below diskSpaceCleanForciblyRatio; move the old store to another disk first",
        needed >> 20,
        space >> 20
    );
    Ok(())
}
