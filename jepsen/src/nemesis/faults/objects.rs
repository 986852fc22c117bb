//! Objects of the tier that are missing or corrupt for a while.

use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use tokio::time::{sleep, timeout};

use super::corrupt::Victim;
use crate::client::Caller;
use crate::cluster::{SEGMENT_BYTES, TIER_PREFIX, poll};
use crate::model::history::Workload;
use crate::model::plan::{Fault, Kind};
use crate::nemesis::context::{Context, RESPONSE_LIMIT};
use crate::nemesis::journal::Active;
use crate::workload::consumer;

/// A corrupt object has one flipped bit in each part of this size, so that range reads meet the damage.
const DAMAGE_STRIDE: usize = 1024;
const READ_PACE: Duration = Duration::from_millis(300);

/// Hides or corrupts the packs or the index of a segment that no replica has, reads that segment, and
/// restores them.
pub(crate) async fn hit_objects(
    context: &Context,
    fault: Fault,
    random: &mut fastrand::Rng,
    active: &mut Active,
) -> Result<()> {
    let victim = tiered_message(context, random)?;
    let is_index = random.u8(..3) == 0;
    let mut originals = Vec::new();
    for key in objects_of(context, victim.stored.position).await? {
        if key.ends_with(".index") == is_index {
            originals.push((context.cluster.bucket.request("GET", &key, None).await?, key));
        }
    }
    ensure!(!originals.is_empty(), "the bucket has no object for position {}", victim.stored.position);
    let names: Vec<_> = originals.iter().filter_map(|(_, key)| key.rsplit('/').next()).collect();
    active.text = names.join(" ");
    context.journal.begin(fault.kind, active);
    let failures = async {
        for (bytes, key) in &originals {
            match fault.kind {
                Kind::ObjectMissing => context.cluster.bucket.request("DELETE", key, None).await?,
                _ => context.cluster.bucket.request("PUT", key, Some(&corrupt(bytes, random))).await?,
            };
        }
        anyhow::Ok(failed_reads(context, &victim, Duration::from_millis(fault.for_ms)).await)
    };
    let failures = failures.await;
    for (bytes, key) in &originals {
        let put = async || context.cluster.bucket.request("PUT", key, Some(bytes)).await.ok();
        if let Err(error) = poll("the bucket to accept an object", RESPONSE_LIMIT, put).await {
            context.journal.anomaly(format!("the suite cannot restore {key}: {error:#}"));
        }
    }
    let failures = failures?;
    active.text += &format!("; {failures} reads failed");
    ensure!(failures > 0, "no read of the segment failed");
    Ok(())
}

/// Returns a message that no replica has. Half of the time it is the newest, where the paused consumers
/// continue.
fn tiered_message(context: &Context, random: &mut fastrand::Rng) -> Result<Victim> {
    let start = context.cluster.layout.local_start();
    let mut messages = Victim::acknowledged(context.histories.of(Workload::Log));
    messages.retain(|message| message.stored.position < start);
    let chosen = if random.bool() { messages.pop() } else { random.choice(messages) };
    chosen.context("no message is only in the tier")
}

/// Returns the keys of all uploads of the segment that contains a position.
async fn objects_of(context: &Context, position: u64) -> Result<Vec<String>> {
    let (mut keys, mut after) = (Vec::new(), String::new());
    loop {
        let query = format!("?list-type=2&prefix={TIER_PREFIX}&start-after={}", after.replace('/', "%2F"));
        let page = String::from_utf8(context.cluster.bucket.request("GET", &query, None).await?)?;
        for (key, _) in page.split("<Key>").skip(1).filter_map(|rest| rest.split_once("</Key>")) {
            if segment_of(key) == Some(position / SEGMENT_BYTES) {
                keys.push(key.to_owned());
            }
            key.clone_into(&mut after);
        }
        if !page.contains("<IsTruncated>true") {
            return Ok(keys);
        }
    }
}

/// Reads a message from every replica for a while. Returns how many reads got the retryable code.
async fn failed_reads(context: &Context, victim: &Victim, lasts: Duration) -> usize {
    let (caller, mut failures) = (Caller::new(), 0);
    let reads = async {
        for node in (0..context.cluster.options.nodes).cycle() {
            let place = (victim.queue, victim.stored.offset);
            let response =
                consumer::read_tiered(&caller, &context.cluster, &context.histories, node, place).await;
            failures += usize::from(response.is_some_and(|response| response.code == consumer::RETRYABLE));
            sleep(READ_PACE).await;
        }
    };
    let _ = timeout(lasts, reads).await;
    failures
}

/// Returns the number of the segment in a key of the form `.../data/POSITION-TERM-ATTEMPT.SUFFIX`.
fn segment_of(key: &str) -> Option<u64> {
    let (position, _) = key.rsplit_once("/data/")?.1.split_once('-')?;
    Some(position.parse::<u64>().ok()? / SEGMENT_BYTES)
}

fn corrupt(bytes: &[u8], random: &mut fastrand::Rng) -> Vec<u8> {
    let mut bytes = bytes.to_vec();
    for part in bytes.chunks_mut(DAMAGE_STRIDE) {
        part[random.usize(..part.len())] ^= 1 << random.u8(..8);
    }
    bytes
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_packs_and_indexes_belong_to_a_segment() {
        for suffix in ["0", "index"] {
            assert_eq!(
                segment_of(&format!("tier/c/broker-a/7/data/00000000000002097152-3-1.{suffix}")),
                Some(2)
            );
        }
        assert_eq!(segment_of("tier/c/broker-a/7/owner"), None);
        assert_eq!(segment_of("tier/c/broker-a/7/sweep/1-2"), None);
    }
}
