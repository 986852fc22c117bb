//! When a segment was last written, also if the clock was wrong at that moment.

use std::io::ErrorKind;

use crate::files::Files;
use crate::files::clock_steps::is_step;
use crate::files::segment::Segment;
use crate::{Error, Result};

/// Returns when a segment was last written, or `None` if its file is gone.
pub(super) fn last_written_ms(files: &Files, segment: &Segment) -> Result<Option<i64>> {
    let Some(mut written_ms) = modified_ms(files, segment)? else { return Ok(None) };
    let now_ms = files.clock.now_ms();
    if is_step(written_ms, now_ms) {
        // A time in the future would keep this segment and all later ones. They were written after it.
        for later in files.log.segments().iter().filter(|later| later.base() > segment.base()) {
            if let Some(later_ms) = modified_ms(files, later)?.filter(|later_ms| !is_step(*later_ms, now_ms))
            {
                written_ms = later_ms;
                break;
            }
        }
    }
    for step in files.clock_steps.all() {
        // A clock that was behind would make the segment expire early.
        if step.was_behind && step.position <= segment.end().0 && !is_step(step.to_ms, written_ms) {
            written_ms = written_ms.max(step.from_ms);
        }
    }
    Ok(Some(written_ms))
}

fn modified_ms(files: &Files, segment: &Segment) -> Result<Option<i64>> {
    match files.disk.modified_ms(segment.path()) {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        modified => modified.map(Some).map_err(|error| Error::io("stat segment", segment.path(), error)),
    }
}

#[cfg(test)]
mod tests {
    use quorate_base::env::{Clock, Disk};
    use quorate_base::message::Message;
    use rustix::fs::{AtFlags, CWD, Timespec, Timestamps, utimensat};

    use crate::{Draft, Listener, Opened, Store, StoreConfig};

    const START_MS: i64 = 1_700_000_000_000;
    const HOUR_MS: i64 = 3_600_000;

    #[test]
    fn a_segment_written_with_a_wrong_clock_expires_on_time() {
        for error_ms in [9000 * HOUR_MS, -9000 * HOUR_MS] {
            let (folder, clock) = (tempfile::tempdir().unwrap(), Clock::manual(START_MS));
            let config =
                StoreConfig { segment_bytes: 4096, index: false, ..StoreConfig::new(folder.path().into()) };
            let opened = Store::open(config, Disk::real(), clock.clone(), Listener::new(|_| {}));
            let Opened { store, mut writer, committer } = opened.unwrap();
            // Two messages fill a segment.
            for time_ms in [START_MS, START_MS + error_ms, START_MS, START_MS, START_MS] {
                clock.set_ms(time_ms);
                let draft = Draft::new(&Message::plain("T", 0, &"x".repeat(1500), "")).unwrap();
                let len = draft.len();
                let position = writer.append(&mut [draft]).remove(0).unwrap().position;
                committer
                    .commit(position, &store.log().segment(position).unwrap().slice(position, len).unwrap())
                    .unwrap();
            }
            store.checkpoint_now().unwrap();
            for (segment, time_ms) in
                store.log().segments().iter().zip([START_MS + error_ms, START_MS, START_MS])
            {
                let time = Timespec { tv_sec: time_ms / 1000, tv_nsec: 0 };
                let times = Timestamps { last_access: time, last_modification: time };
                utimensat(CWD, segment.path(), &times, AtFlags::empty()).unwrap();
            }
            for (hours, deleted) in [(71, 0), (73, 2)] {
                clock.set_ms(START_MS + hours * HOUR_MS);
                assert_eq!(store.delete_old_segments().unwrap(), deleted, "{error_ms} after {hours} h");
            }
        }
    }
}
