//! What the sweep keeps for pins, and its temporary files.

use std::time::{Duration, SystemTime};

use quorate_base::env::Disk;
use quorate_base::model::Topic;

use super::fixture::{FOLDER, overwrite};
use super::small_history;
use crate::tier::{Pin, Tier};

#[tokio::test]
async fn a_pin_keeps_only_its_objects_until_it_ends() {
    for expires in [true, false] {
        let mut fixture = small_history().await;
        fixture.expire(&Topic::new("A"), i64::MAX).await.unwrap();
        let (tier, pinned, folders) =
            (fixture.tier.clone(), fixture.table.clone(), Tier::folders(&fixture.table));
        let pin = |hours| Pin::new("a copy".into(), hours, &pinned, pinned.end);
        tier.pin(&folders, "copy", &pin(1)).await.unwrap();
        assert!(fixture.sweep(Duration::ZERO).await.unwrap() > 0, "the packs of A");
        let kept = fixture.objects();
        (0..40).for_each(|_| fixture.send("Long", 0, "tag", 800));
        fixture.move_to_tier().await;
        for topic in ["A", "Long"] {
            fixture.expire(&Topic::new(topic), i64::MAX).await.unwrap();
        }
        fixture.sweep(Duration::ZERO).await.unwrap();
        assert_eq!(fixture.objects(), kept);

        if expires {
            tier.pin(&folders, "copy", &pin(0)).await.unwrap();
        } else {
            overwrite(fixture.folder().join("pins/copy"), "corrupt").unwrap();
            assert!(fixture.sweep(Duration::ZERO).await.unwrap_err().to_string().contains("deleteTierPin"));
            tier.unpin(&folders, &tier.pins(&folders, None).await.unwrap()[0]).await.unwrap();
        }
        assert_eq!(fixture.sweep(Duration::ZERO).await.unwrap(), kept.len());
        assert!(tier.pins(&folders, None).await.unwrap().is_empty());
    }
}

#[tokio::test]
async fn the_pin_of_a_backup_covers_the_points_within_the_deletion_delay() {
    let (mut fixture, delay) = (small_history().await, Duration::from_secs(3600));
    fixture.expire(&Topic::new("A"), i64::MAX).await.unwrap();
    fixture.sweep(delay).await.unwrap();
    let oldest = fixture.tier.oldest_kept(FOLDER, delay).await.unwrap();
    let pin = Pin::new("a backup".into(), 1, &oldest, fixture.table.end);
    fixture.tier.pin(&Tier::folders(&fixture.table), "backup", &pin).await.unwrap();
    assert_eq!(fixture.sweep(Duration::ZERO).await.unwrap(), 0);
}

#[tokio::test]
#[expect(clippy::disallowed_methods, reason = "Disk cannot set the time of a file")]
async fn the_sweep_deletes_old_temporary_files() {
    let fixture = small_history().await;
    let paths =
        ["data/old.0#1", "owner#12", "data/notes#a", "data/new.0#1"].map(|name| fixture.folder().join(name));
    for path in &paths[..3] {
        std::fs::File::create(path).unwrap().set_modified(SystemTime::UNIX_EPOCH).unwrap();
    }
    overwrite(&paths[3], "in flight").unwrap();
    fixture.sweep(Duration::from_secs(3600)).await.unwrap();
    assert_eq!(paths.map(|path| Disk::real().exists(&path).unwrap()), [false, false, true, true]);
}
