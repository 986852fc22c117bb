mod damage;
mod directory;
mod fixture;
mod keys;
mod lite;
mod pins;
mod simulation;

use std::path::PathBuf;
use std::time::Duration;

use fixture::{Fixture, overwrite, queue};
use quorate_base::env::Disk;
use quorate_base::filter::Filter;
use quorate_base::model::{PhysicalOffset, QueueId, QueueOffset, Topic};
use quorate_metadata::HistoryChange;
use quorate_store::ReadStatus;

use super::pack::BLOCK_BYTES;
use super::{Error, Request};

const SMALL_SEGMENT: u64 = 16 << 10;

/// Returns a tier with more than 20 segments of the topics `A` and `Long`.
async fn small_history() -> Fixture {
    let mut fixture = Fixture::new(SMALL_SEGMENT);
    for number in 0..400 {
        fixture.send(["A", "Long"][number % 2], 0, ["even", "odd"][number / 2 % 2], 800);
    }
    fixture.move_to_tier().await;
    fixture
}

#[tokio::test]
async fn a_large_segment_is_split_into_packs_and_a_sparse_queue_fetches_one_block() {
    let mut fixture = Fixture::new(12 << 20);
    fixture.send("Dense", 1, "large", 2 * BLOCK_BYTES);
    for number in 0..1100 {
        fixture.send(if number % 100 == 0 { "Seldm" } else { "Dense" }, 0, "small", 10_000);
    }
    fixture.move_to_tier().await;
    assert_eq!(fixture.objects().len(), 4, "two packs, the locator pages and the index");
    assert_eq!(fixture.read_all(&queue("Seldm", 0), &Filter::All).await.unwrap().len(), 11);
    assert!(fixture.tier.objects.fetched_bytes() <= BLOCK_BYTES as u64 + 4096);
    fixture.assert_complete().await;
}

#[tokio::test]
async fn requests_do_not_depend_on_the_number_of_queues() {
    let mut requests = Vec::new();
    for queues in [2, 200] {
        let mut fixture = Fixture::new(128 << 10);
        (0..1000).for_each(|number| fixture.send("T", number % queues, "tag", 200));
        fixture.move_to_tier().await;
        fixture.assert_complete().await;
        requests.push([Request::Put, Request::Get].map(|kind| fixture.tier.objects.requests(kind)));
    }
    assert_eq!(requests[0], requests[1]);
}

#[tokio::test]
async fn filters_apply_and_an_absent_tag_fetches_no_block() {
    let fixture = small_history().await;
    let (queue, segments) = (queue("A", 0), fixture.table.end / SMALL_SEGMENT);
    let gets = fixture.tier.objects.requests(Request::Get);
    assert!(fixture.read_all(&queue, &Filter::tags("absent").unwrap()).await.unwrap().is_empty());
    assert_eq!(fixture.tier.objects.requests(Request::Get) - gets, segments, "only the indexes");
    let odd = fixture.sent[&queue][..fixture.end(&queue)].iter().skip(1).step_by(2).map(|sent| &sent.record);
    for filter in [Filter::tags("odd"), Filter::compile(Some("SQL92"), Some("TAGS = 'odd'"))] {
        assert!(fixture.read_all(&queue, &filter.unwrap()).await.unwrap().iter().eq(odd.clone()));
    }
}

#[tokio::test(start_paused = true)]
async fn a_damaged_object_fails_only_the_reads_of_its_segment() {
    let mut fixture = small_history().await;
    let (queue, middle) = (queue("A", 0), fixture.table.end / SMALL_SEGMENT / 2 * SMALL_SEGMENT);
    for extension in ["index", "0"] {
        let is_it = |path: &&PathBuf| {
            path.to_str().unwrap().contains(&format!("{middle:020}-"))
                && path.extension().unwrap() == extension
        };
        let path = fixture.objects().iter().find(is_it).unwrap().clone();
        let intact = Disk::real().read(&path).unwrap();
        overwrite(&path, &intact[1..]).unwrap();
        for (offset, sent) in fixture.sent[&queue][..fixture.end(&queue)].to_vec().iter().enumerate() {
            fixture.change_replica();
            let read = fixture.read(&queue, offset, &Filter::All).await;
            if (middle..middle + SMALL_SEGMENT).contains(&sent.position.0) {
                assert!(matches!(read, Err(Error::Damaged(_))), "{read:?}");
            } else {
                assert_eq!(read.unwrap().records[0], sent.record);
            }
        }
        overwrite(&path, intact).unwrap();
    }
}

#[tokio::test(start_paused = true)]
async fn many_missing_indexes_block_neither_the_later_segments_nor_their_expiry() {
    let mut fixture = small_history().await;
    let (queue, lost_below) = (queue("A", 0), 15 * SMALL_SEGMENT);
    let is_index = |path: &&PathBuf| path.extension().unwrap() == "index";
    fixture.objects().iter().filter(is_index).take(15).for_each(|path| Disk::real().remove(path).unwrap());
    let first = fixture.sent[&queue].partition_point(|sent| sent.position.0 < lost_below);
    for offset in first..fixture.end(&queue) {
        fixture.change_replica();
        assert_eq!(
            fixture.read(&queue, offset, &Filter::All).await.unwrap().records[0],
            fixture.sent[&queue][offset].record
        );
    }
    fixture.expire(&queue.0, fixture.sent[&queue][first + 20].time_ms).await.unwrap();
    assert!(fixture.start(&queue) > first);
}

#[tokio::test]
async fn topics_expire_separately_and_their_objects_wait_for_the_delay() {
    let mut fixture = small_history().await;
    let (short, long, before) = (queue("A", 0), queue("Long", 0), fixture.objects().len());
    let (bytes, oldest_ms) =
        (fixture.table.topics[&short.0].tiered_bytes(), fixture.sent[&short][100].time_ms);
    fixture.expire(&short.0, oldest_ms).await.unwrap();
    let start = fixture.start(&short);
    assert!((90..=100).contains(&start) && fixture.start(&long) == 0, "{start}");
    let expired_bytes: usize = fixture.sent[&short][..start].iter().map(|sent| sent.record.len()).sum();
    assert_eq!(fixture.table.topics[&short.0].tiered_bytes(), bytes - expired_bytes as u64);
    assert_eq!(fixture.sweep(Duration::from_secs(3600)).await.unwrap(), 0);
    let segments = fixture.table.topics[&short.0].tiered().start / SMALL_SEGMENT;
    assert_eq!(fixture.sweep(Duration::ZERO).await.unwrap() as u64, segments);
    assert_eq!((before - fixture.objects().len()) as u64, segments);
    fixture.change_replica();
    fixture.assert_complete().await;
    assert_eq!(fixture.tier.record_at(&fixture.table, fixture.sent[&short][0].position).await.unwrap(), None);
}

#[tokio::test]
async fn a_purge_releases_the_segments_below_the_start() {
    let mut fixture = small_history().await;
    let purged = queue("A", 0);
    let starts = [(purged.0.clone(), [(0, 100)].into())].into();
    fixture.table.apply(&HistoryChange { starts, ..HistoryChange::default() }, |_| true);
    fixture.expire(&purged.0, i64::MIN).await.unwrap();
    let position = fixture.sent[&purged][100].position.0;
    assert_eq!(fixture.table.topics[&purged.0].tiered().start, position - position % SMALL_SEGMENT);
    assert_eq!(fixture.start(&purged), 100);
}

#[tokio::test]
async fn only_the_start_of_a_record_is_a_position() {
    let fixture = small_history().await;
    let position = fixture.sent[&queue("A", 0)][7].position;
    for wrong in [position.plus(1), PhysicalOffset(SMALL_SEGMENT - 1), PhysicalOffset(u64::MAX)] {
        assert_eq!(fixture.tier.record_at(&fixture.table, wrong).await.unwrap(), None);
    }
}

#[tokio::test]
async fn segments_that_were_deleted_before_their_upload_are_a_counted_gap() {
    let mut fixture = small_history().await;
    let (queue, end) = (queue("A", 0), fixture.table.end);
    let missing = fixture.end(&queue);
    (0..100).for_each(|_| fixture.send("A", 0, "tag", 800));
    fixture.store().delete_below(PhysicalOffset(end + 2 * SMALL_SEGMENT)).unwrap();
    let first_kept = fixture.store().queues().get(&queue.0, queue.1).unwrap().min_offset();
    fixture.move_to_tier().await;
    assert_eq!(fixture.tier.gaps(), 1);
    let read = fixture.read(&queue, missing, &Filter::All).await.unwrap();
    assert_eq!((read.status, read.next), (ReadStatus::OffsetTooSmall, first_kept));
    assert_eq!(fixture.read(&queue, missing - 1, &Filter::All).await.unwrap().count, 1);
}

#[tokio::test]
async fn an_upload_to_another_location_is_refused() {
    let mut fixture = small_history().await;
    (0..40).for_each(|_| fixture.send("A", 0, "tag", 800));
    Disk::real().remove_folder(&fixture.folder()).unwrap();
    let error = fixture.upload().await.unwrap_err().to_string();
    assert!(error.contains("owner is missing"), "{error}");
}

#[tokio::test]
async fn a_wrong_clock_neither_misleads_a_search_nor_changes_the_expiry() {
    for error_ms in [365 * 86_400_000, -365 * 86_400_000] {
        let mut fixture = Fixture::new(SMALL_SEGMENT);
        for number in 0..200 {
            fixture.clock.jump_ms(if number == 60 {
                error_ms
            } else if number == 110 {
                -error_ms
            } else {
                0
            });
            fixture.send("A", 0, "tag", 800);
        }
        fixture.move_to_tier().await;
        let (topic, sent) = (Topic::new("A"), fixture.sent[&queue("A", 0)].clone());
        for offset in (0..60).chain(111..180) {
            let found =
                fixture.tier.queue(&fixture.table, &topic, QueueId(0)).first_from(sent[offset].time_ms).await;
            assert_eq!(found.unwrap(), Some(QueueOffset(offset as u64)), "{error_ms}");
        }
        fixture.expire(&topic, sent[50].time_ms).await.unwrap();
        assert!(fixture.start(&queue("A", 0)) <= 50);
        fixture.expire(&topic, sent[170].time_ms).await.unwrap();
        assert!(fixture.start(&queue("A", 0)) > 140);
    }
}
