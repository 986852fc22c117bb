//! A directory that is moved or unmounted while the leader uses it.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use quorate_base::env::Disk;

use super::fixture::Fixture;
use super::{SMALL_SEGMENT, small_history};

#[tokio::test]
async fn an_upload_fails_if_its_directory_disappears_at_any_request() {
    for leaves_mount_point in [true, false] {
        // The owner marker, the pack and the index.
        for request in 0..3 {
            let mut fixture = Fixture::new(SMALL_SEGMENT);
            (0..20).for_each(|_| fixture.send("A", 0, "tag", 800));
            fixture.move_to_tier().await;
            (0..20).for_each(|_| fixture.send("A", 0, "tag", 800));
            let (directory, away) = (fixture.directory(), fixture.directory().with_extension("away"));
            let (from, to, requests) = (directory.clone(), away.clone(), AtomicUsize::new(0));
            let unmount = move || {
                if requests.fetch_add(1, Ordering::Relaxed) == request {
                    Disk::real().rename(&from, &to).unwrap();
                    if leaves_mount_point {
                        Disk::real().make_folder(&from).unwrap();
                    }
                }
                None
            };
            assert!(fixture.tier.objects.faults.set(Box::new(unmount)).is_ok());
            assert!(fixture.upload().await.is_err(), "request {request}, mount point: {leaves_mount_point}");
            assert_eq!(directory.exists(), leaves_mount_point);
            assert!(Disk::real().list(&directory).unwrap_or_default().is_empty(), "request {request}");

            Disk::real().remove_folder(&directory).unwrap();
            Disk::real().rename(&away, &directory).unwrap();
            fixture.move_to_tier().await;
            fixture.assert_complete().await;
        }
    }
}

#[tokio::test]
async fn a_sweep_does_not_recreate_the_directory() {
    let fixture = small_history().await;
    Disk::real().remove_folder(&fixture.directory()).unwrap();
    let error = format!("{:#}", fixture.sweep(Duration::ZERO).await.unwrap_err());
    assert!(error.contains("check that it is mounted"), "{error}");
    assert!(!fixture.directory().exists());
}
