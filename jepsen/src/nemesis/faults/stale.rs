//! A store that `rejoin` replaced, or an old image of a store, comes back while the up-to-date replicas are down.

use std::path::Path;
use std::time::Duration;

use anyhow::{Result, ensure};
use tokio::time::sleep;

use super::{backlog, files};
use crate::cluster::{HEALTH_LIMIT, poll};
use crate::model::plan::Kind;
use crate::model::text::names;
use crate::nemesis::context::{Context, LEADER_WAIT, RESPONSE_LIMIT};
use crate::nemesis::journal::Active;
use crate::nemesis::votes::wait_for_votes;

/// How long the fault waits for other faults to release their replicas.
const TAKE_LIMIT: Duration = Duration::from_secs(20);

/// The stale store and the lagging replicas form a majority by number. If they elect a leader, acknowledged
/// messages are lost.
pub(crate) async fn stale_store(
    context: &Context,
    kind: Kind,
    lasts: Duration,
    random: &mut fastrand::Rng,
    active: &mut Active,
) -> Result<()> {
    let take_all = async || context.try_take((0..context.cluster.options.nodes).collect());
    let taken = poll("all replicas to be available", TAKE_LIMIT, take_all).await?;
    let leader = context.cluster.group.leader(LEADER_WAIT).await?;
    let mut followers: Vec<_> = taken.nodes.iter().copied().filter(|node| *node != leader).collect();
    random.shuffle(&mut followers);
    let (node, lagging) = (followers[0], &followers[1..=taken.nodes.len() / 2]);
    let is_image = kind == Kind::OldImage;
    let what = if is_image { "an old image of its store" } else { "its replaced store" };
    active.text = format!("n{node} returns with {what}; {} lagging", names(lagging));
    active.victims = [node].into();
    active.impaired = taken.nodes.iter().copied().collect();
    active.hit_leader = true;
    context.journal.begin(kind, active);

    let store = context.cluster.layout.store(node);
    let (stale, current) = (
        context.cluster.layout.folder.join("stale-store"),
        context.cluster.layout.folder.join("current-store"),
    );
    context.shut_down(node).await;
    if is_image {
        run("cp", "-aT", &store, &stale).await?;
        context.start(node).await;
    } else {
        move_store(&store, &stale).await?;
        files::rejoin(context, node).await;
    }
    let mut prepared = wait_for_replication(context).await;
    if prepared.is_ok() && is_image {
        prepared = wait_for_witnesses(context, node, lagging).await;
    }
    if prepared.is_ok() {
        lagging.iter().for_each(|node| context.cluster.brokers.kill(*node));
        prepared = wait_for_messages(context).await;
    }
    if prepared.is_ok() {
        active.leader_hit_at = Some(context.histories.now());
        taken.nodes.iter().for_each(|node| context.cluster.brokers.kill(*node));
        move_store(&store, &current).await?;
        move_store(&stale, &store).await?;
        // The replica may refuse to start with this store, or exit later.
        let _ = tokio::join!(context.cluster.brokers.start(node), context.start_all(lagging));
        sleep(lasts).await;
        if is_image {
            // The replica must recover from the image by itself.
            move_store(&current, &stale).await?;
        } else {
            context.cluster.brokers.kill(node);
            move_store(&store, &stale).await?;
            move_store(&current, &store).await?;
        }
    }
    let down: Vec<_> =
        taken.nodes.iter().copied().filter(|node| !context.cluster.brokers.is_running(*node)).collect();
    context.start_all(&down).await;
    std::fs::remove_dir_all(&stale)?;
    if is_image && let Err(error) = wait_for_votes(&context.cluster).await {
        context.journal.anomaly(format!("n{node} after its old image: {error:#}"));
    }
    prepared
}

/// Waits until the `witnesses` have saved that a replica has started since its image. Nothing else can reveal the image.
async fn wait_for_witnesses(context: &Context, node: usize, witnesses: &[usize]) -> Result<()> {
    let read = |node, name| std::fs::read(context.cluster.layout.store(node).join("raft").join(name)).ok();
    let have_seen = async || {
        // The last mark, without its position and the final byte of the file. docs/reference/formats.md has the layout.
        let runs = read(node, "runs")?;
        let run = runs.get(runs.len().checked_sub(41)?..runs.len() - 9)?;
        let has_seen = |witness: &usize| {
            read(*witness, "sightings").is_some_and(|file| file.windows(run.len()).any(|it| it == run))
        };
        witnesses.iter().all(has_seen).then_some(())
    };
    poll("the other replicas to see the restart", HEALTH_LIMIT, have_seen).await
}

/// Waits until every replica has applied the leader's present log, and so knows the identity of the new
/// store.
pub(crate) async fn wait_for_replication(context: &Context) -> Result<()> {
    let leader = context.cluster.group.healthy(HEALTH_LIMIT).await?;
    let index = poll("a status", RESPONSE_LIMIT, async || context.cluster.group.status(leader).await)
        .await?
        .last_index;
    for node in 0..context.cluster.options.nodes {
        let applied =
            async || context.cluster.group.status(node).await.filter(|status| status.applied_index >= index);
        poll(&format!("n{node} to apply the new membership"), HEALTH_LIMIT, applied).await?;
    }
    Ok(())
}

/// Waits until the group has acknowledged messages that the lagging replicas lack.
async fn wait_for_messages(context: &Context) -> Result<()> {
    let end = || backlog::recent_messages(context).iter().map(|message| message.stored.position).max();
    // Acknowledgements that are in flight may be for entries that the lagging replicas have.
    sleep(Duration::from_millis(500)).await;
    let before = end();
    poll("an acknowledged send", TAKE_LIMIT, async || (end() > before).then_some(())).await
}

/// Moves a directory, also from or to a replica's own file system.
async fn move_store(from: &Path, to: &Path) -> Result<()> {
    run("mv", "-T", from, to).await?;
    // `mv` copies without syncing, so a later power fault would take files that the broker had made durable.
    if to.ends_with("store") {
        let directory = std::fs::File::open(to)?;
        tokio::task::spawn_blocking(move || rustix::fs::syncfs(directory)).await??;
    }
    Ok(())
}

async fn run(program: &str, option: &str, from: &Path, to: &Path) -> Result<()> {
    let output = tokio::process::Command::new(program).arg(option).args([from, to]).output().await?;
    ensure!(output.status.success(), "{program}: {}", String::from_utf8_lossy(&output.stderr).trim());
    Ok(())
}
