//! Queries by key.

use std::ops::RangeInclusive;

use bytes::Bytes;
use quorate_base::env::Disk;
use quorate_base::message::key::{KEYS, TAGS};
use quorate_base::model::Topic;
use quorate_metadata::HistoryChange;

use super::fixture::{Fixture, queue};
use super::small_history;
use crate::tier::KeyQuery;

const ALWAYS: RangeInclusive<i64> = 0..=i64::MAX;

/// Returns up to five messages of the topic `A`, and whether the search was complete. `odd` is a tag.
async fn find(fixture: &Fixture, key: &str, times: RangeInclusive<i64>) -> (Vec<Bytes>, bool) {
    let (is_tag, mut found) = (key == "odd", Vec::new());
    let query = KeyQuery {
        topic: &Topic::new("A"),
        key,
        is_tag,
        times,
        below: u64::MAX,
        is_unique: false,
        count_max: 5,
        bytes_max: usize::MAX,
        has_key: &|record| {
            record
                .properties()
                .get(if is_tag { TAGS } else { KEYS })
                .unwrap()
                .split(' ')
                .any(|word| word == key)
        },
    };
    let is_complete = fixture.tier.query(&fixture.table, &query, &mut found).await.is_ok();
    (found, is_complete)
}

#[tokio::test]
async fn the_newest_matches_are_found_with_and_without_key_pages() {
    for indexes_keys in [true, false] {
        let mut fixture = Fixture::new(512 << 10);
        fixture.indexes_keys = indexes_keys;
        (0..9000).for_each(|number| fixture.send("A", number % 3, ["even", "odd"][number as usize % 2], 1));
        fixture.move_to_tier().await;
        let version = Disk::real().read(&fixture.object(0, "index")).unwrap()[4];
        assert_eq!(version, 1 + u8::from(indexes_keys));
        assert_eq!(find(&fixture, "absent", ALWAYS).await, (Vec::new(), true));
        assert_eq!(fixture.tier.objects.fetched_bytes() < 100 << 10, indexes_keys);

        let mut sent: Vec<_> =
            fixture.sent.values().flatten().filter(|sent| sent.position.0 < fixture.table.end).collect();
        sent.sort_by_key(|sent| sent.position);
        let records =
            |numbers: &[usize]| Vec::from_iter(numbers.iter().map(|number| sent[*number].record.clone()));
        for number in (0..sent.len()).step_by(499) {
            assert_eq!(find(&fixture, &sent[number].time_ms.to_string(), ALWAYS).await.0, records(&[number]));
        }
        assert_eq!(
            find(&fixture, "all", ALWAYS).await.0,
            records(&[1, 2, 3, 4, 5].map(|back| sent.len() - back))
        );
        let times = sent[10].time_ms..=sent[13].time_ms;
        assert_eq!(find(&fixture, "all", times.clone()).await.0, records(&[13, 12, 11, 10]));
        assert_eq!(find(&fixture, "odd", times).await.0, records(&[13, 11]));
    }
}

#[tokio::test]
async fn a_query_omits_purged_messages_and_passes_a_damaged_segment() {
    let mut fixture = small_history().await;
    let sent = fixture.sent[&queue("A", 0)].clone();
    let starts = [(Topic::new("A"), [(0, 1)].into())].into();
    fixture.table.apply(&HistoryChange { starts, ..HistoryChange::default() }, |_| true);
    Disk::real().remove(&fixture.object(sent[100].position.0, "index")).unwrap();
    let second = vec![sent[1].record.clone()];
    assert_eq!(find(&fixture, "all", 0..=sent[1].time_ms).await, (second.clone(), true));
    assert_eq!(find(&fixture, &sent[1].time_ms.to_string(), ALWAYS).await, (second, false));
}
