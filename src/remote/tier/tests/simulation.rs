//! Seeded runs of sends, uploads, repairs, leader changes, expiry and reads while the bucket fails.

use std::path::PathBuf;
use std::sync::Mutex;
use std::time::Duration;

use quorate_base::env::Disk;
use quorate_base::filter::Filter;
use quorate_base::model::{QueueId, Topic};
use quorate_store::ReadStatus;

use super::fixture::{Fixture, overwrite};
use crate::tier::objects::Fault;

const TOPICS: [&str; 3] = ["A", "Bb", "Cc"];

/// A read may fail, but it returns nothing wrong and skips nothing. Returns whether it succeeded.
async fn check_read(
    fixture: &Fixture,
    queue: &(Topic, QueueId),
    is_damaged: bool,
    random: &mut fastrand::Rng,
) -> bool {
    let (start, end) = (fixture.start(queue), fixture.end(queue));
    if start >= end {
        return false;
    }
    let offset = random.usize(start..end);
    let sent = &fixture.sent[queue][offset..];
    if let Ok(found) = fixture.tier.record_at(&fixture.table, sent[0].position).await {
        assert_eq!(found.as_ref(), Some(&sent[0].record));
    }
    if let Ok(found) = fixture.tier.queue(&fixture.table, &queue.0, queue.1).first_from(sent[0].time_ms).await
    {
        let found = usize::try_from(found.unwrap().0).unwrap();
        assert!(found == offset || (is_damaged && found < offset), "{found} for {offset}");
    }
    let Ok(read) = fixture.read(queue, offset, &Filter::All).await else { return false };
    assert_eq!((read.status, read.next.0), (ReadStatus::Found, (offset + read.count) as u64));
    assert!(read.records.iter().eq(sent[..read.count].iter().map(|sent| &sent.record)));
    true
}

/// Makes about one request in seven slow, fail, or lose its response.
fn inject_faults(fixture: &Fixture, seed: u64) {
    let random = Mutex::new(fastrand::Rng::with_seed(seed));
    let next = move || {
        let kind = random.lock().unwrap().u8(..21);
        let delay = Duration::from_secs(if kind == 0 { 5 } else { 0 });
        (kind < 3).then_some(Fault { delay, loses_request: kind == 1, loses_response: kind == 2 })
    };
    assert!(fixture.tier.objects.faults.set(Box::new(next)).is_ok());
}

async fn run(seed: u64) {
    let (mut fixture, mut random) = (Fixture::new(16 << 10), fastrand::Rng::with_seed(seed));
    let (mut hidden, mut reads, mut oldest_ms) = (None::<(PathBuf, Vec<u8>)>, 0, i64::MIN);
    inject_faults(&fixture, seed);
    for _ in 0..300 {
        match random.u8(..20) {
            0..6 => {
                for _ in 0..8 {
                    fixture.send(TOPICS[random.usize(..3)], random.u32(..2), "tag", random.usize(1..900));
                }
            }
            6..11 if fixture.is_pending() => {
                // One leader in five is deposed before it commits.
                if let Some(upload) = fixture.upload().await.ok().filter(|_| random.u8(..5) > 0) {
                    fixture.commit(upload.clone());
                    fixture.commit(upload);
                }
            }
            11 => fixture.delete_uploaded(),
            12 => {
                fixture.change_replica();
                inject_faults(&fixture, random.u64(..));
            }
            13 => {
                oldest_ms = fixture.clock.now_ms() - 300_000;
                let _ = fixture.expire(&Topic::new(TOPICS[random.usize(..2)]), oldest_ms).await;
            }
            14 if hidden.is_none() => drop(fixture.sweep(Duration::ZERO).await),
            // An object goes missing or is corrupted, and is repaired later.
            15 => match hidden.take() {
                Some((path, bytes)) => {
                    overwrite(path, bytes).unwrap();
                    // The cache remembers a failure for a second.
                    tokio::time::sleep(Duration::from_secs(2)).await;
                }
                None => {
                    let Some(path) = random.choice(fixture.objects()) else { continue };
                    let bytes = Disk::real().read(&path).unwrap();
                    let (mut corrupt, at) = (bytes.clone(), random.usize(..bytes.len()));
                    corrupt[at] ^= 1;
                    if random.bool() { overwrite(&path, corrupt) } else { Disk::real().remove(&path) }
                        .unwrap();
                    hidden = Some((path, bytes));
                }
            },
            16 if fixture.store().log().min().0 < fixture.table.end => {
                let position = random.u64(fixture.store().log().min().0..fixture.table.end) >> 14 << 14;
                if let Some(repair) = fixture.repair(position).await.ok().filter(|_| random.u8(..5) > 0) {
                    fixture.table.apply(&repair, |_| true);
                }
            }
            _ => {
                let Some(queue) = random.choice(fixture.sent.keys()).cloned() else { continue };
                reads += usize::from(check_read(&fixture, &queue, hidden.is_some(), &mut random).await);
            }
        }
    }
    assert!(reads > 10, "seed {seed}: only {reads} reads succeeded");
    if let Some((path, bytes)) = hidden {
        overwrite(path, bytes).unwrap();
    }
    fixture.change_replica();
    fixture.move_to_tier().await;
    fixture.sweep(Duration::ZERO).await.unwrap();
    fixture.assert_complete().await;
    for (queue, sent) in &fixture.sent {
        let expired = &sent[..fixture.start(queue)];
        assert!(expired.iter().all(|sent| sent.time_ms < oldest_ms), "seed {seed}: {queue:?} expired early");
    }
    for topic in TOPICS {
        fixture.expire(&Topic::new(topic), i64::MAX).await.unwrap();
    }
    fixture.sweep(Duration::ZERO).await.unwrap();
    assert_eq!(fixture.objects(), Vec::<PathBuf>::new(), "seed {seed}: objects leaked");
}

#[tokio::test(start_paused = true)]
async fn bucket_faults_lose_and_skip_nothing() {
    for seed in 0..12 {
        println!("seed {seed}");
        run(seed).await;
    }
}
