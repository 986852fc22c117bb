//! One clock reading for all requests that a connection handles without a pause.

use std::cell::Cell;

use tokio::time::Instant;

thread_local! {
    /// `None` outside `with_poll_time`. The inner value is missing until the first reading.
    static READING: Cell<Option<Option<Instant>>> = const { Cell::new(None) };
}

/// Runs one poll of a connection's reader or writer, whose calls of [`poll_time`] share one reading.
#[inline]
pub fn with_poll_time<T>(poll: impl FnOnce() -> T) -> T {
    struct End;
    impl Drop for End {
        fn drop(&mut self) {
            READING.set(None);
        }
    }
    READING.set(Some(None));
    let _end = End;
    poll()
}

/// Returns the first clock reading of this poll, or the current time outside one.
///
/// It can be as old as the poll, so it must not end a measurement or prove a lease.
#[inline]
pub fn poll_time() -> Instant {
    let reading = READING.get();
    reading.flatten().unwrap_or_else(|| {
        let now = Instant::now();
        READING.set(reading.map(|_| Some(now)));
        now
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn later_than(earlier: Instant) -> Instant {
        while Instant::now() <= earlier {}
        poll_time()
    }

    #[test]
    fn a_reading_lasts_for_its_poll_only() {
        let first = with_poll_time(|| {
            let first = poll_time();
            assert_eq!(later_than(first), first);
            first
        });
        let second = with_poll_time(|| later_than(first));
        let outside = later_than(second);
        assert!(first < second && second < outside && outside < later_than(outside));
    }
}
