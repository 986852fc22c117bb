//! Lite topics of the topic `A`.

use quorate_base::env::Disk;
use quorate_base::filter::Filter;
use quorate_base::message::Record;
use quorate_base::model::{QueueOffset, Topic, lite};
use quorate_metadata::HistoryChange;
use quorate_metadata::history::Release;
use quorate_store::ReadLimits;

use super::SMALL_SEGMENT;
use super::fixture::Fixture;
use crate::tier::{Error, Fetched, TieredLite};

fn send(fixture: &mut Fixture, name: &str, queue_id: u32, body: &str) {
    fixture.append("A", queue_id, body, &format!("INNER_MULTI_DISPATCH\u{1}%LMQ%$A${name}\u{2}"));
}

/// Adds other messages of the parent, and moves everything to the tier.
async fn pad(fixture: &mut Fixture, segments: usize) {
    (0..segments * 16).for_each(|_| fixture.send("A", 0, "other", 1000));
    fixture.move_to_tier().await;
}

/// Returns the bodies from an offset on, with `..N` for a gap.
async fn read(fixture: &Fixture, name: &str, mut offset: u64) -> Result<String, Error> {
    let parent = &Topic::new("A");
    let (queue, mut texts) = (&lite::queue(parent, name), Vec::new());
    let tiered = TieredLite { tier: &fixture.tier, table: &fixture.table, parent, queue };
    while let Some(fetched) = tiered.fetch(QueueOffset(offset)).await? {
        if let Fetched::Gap(next) = fetched {
            texts.push(format!("..{next}"));
        }
        let read = fetched.into_read(Default::default(), ReadLimits::same(2, 1 << 20), &Filter::All);
        let body = |bytes| String::from_utf8_lossy(Record::decode(bytes).unwrap().body).into_owned();
        texts.extend(read.records.iter().map(|bytes| body(bytes)));
        offset = read.next.0;
    }
    Ok(texts.join(" "))
}

#[tokio::test]
async fn a_name_is_read_in_order_across_queues_and_segments() {
    for indexes_keys in [true, false] {
        let mut fixture = Fixture::new(SMALL_SEGMENT);
        fixture.indexes_keys = indexes_keys;
        for (offset, queue_id) in (0..).zip([1, 0, 0, 1, 0, 0, 0, 2]) {
            send(&mut fixture, "a", queue_id, &format!("a{offset}"));
            send(&mut fixture, "b", 0, &format!("b{offset}"));
            if offset % 4 == 3 {
                pad(&mut fixture, 11).await;
            }
        }
        assert_eq!(read(&fixture, "a", 5).await.unwrap(), "a5 a6 a7");
        assert_eq!(read(&fixture, "a", 0).await.unwrap(), "a0 a1 a2 a3 a4 a5 a6 a7");
        assert_eq!(read(&fixture, "absent", 0).await.unwrap(), "");

        let release = Release { below: 3 * SMALL_SEGMENT, released_bytes: 0 };
        let change =
            HistoryChange { releases: [(Topic::new("A"), release)].into(), ..HistoryChange::default() };
        fixture.table.apply(&change, |_| true);
        assert_eq!(read(&fixture, "a", 1).await.unwrap(), "..4 a4 a5 a6 a7");
        assert_eq!(read(&fixture, "b", 0).await.unwrap(), "..4 b4 b5 b6 b7");
    }
}

#[tokio::test]
async fn a_name_that_has_expired_returns_only_its_new_messages() {
    let mut fixture = Fixture::new(SMALL_SEGMENT);
    (0..3).for_each(|_| send(&mut fixture, "a", 0, "old"));
    pad(&mut fixture, 2).await;
    assert_eq!(read(&fixture, "a", 0).await.unwrap(), "old old old");
    send(&mut fixture, "a", 0, "old");
    fixture.delete_queue(&Topic::new("%LMQ%$A$a"));
    (0..2).for_each(|offset| send(&mut fixture, "a", 0, &format!("a{offset}")));
    pad(&mut fixture, 2).await;
    (2..4).for_each(|offset| send(&mut fixture, "a", 0, &format!("a{offset}")));
    pad(&mut fixture, 2).await;
    assert_eq!(read(&fixture, "a", 0).await.unwrap(), "a0 a1 a2 a3");
    fixture.change_replica();
    assert_eq!(read(&fixture, "a", 0).await.unwrap(), "a0 a1 a2 a3");
}

#[tokio::test]
async fn a_missing_object_is_an_error_and_no_gap() {
    let mut fixture = Fixture::new(SMALL_SEGMENT);
    for _ in 0..2 {
        send(&mut fixture, "a", 0, "m");
        pad(&mut fixture, 2).await;
    }
    Disk::real().remove(&fixture.object(0, "index")).unwrap();
    fixture.change_replica();
    assert!(matches!(read(&fixture, "a", 0).await, Err(Error::Damaged(_))));
    assert_eq!(read(&fixture, "a", 1).await.unwrap(), "m");
}
