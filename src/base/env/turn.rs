//! One clock reading for all requests that a connection handles without a pause.

use std::cell::Cell;

use tokio::time::Instant;

thread_local! {
    /// `None` outside a turn. The inner value is missing until the first reading.
    static TURN: Cell<Option<Option<Instant>>> = const { Cell::new(None) };
}

/// Runs one poll of a connection's reader or writer as a turn.
#[inline]
pub fn in_turn<T>(poll: impl FnOnce() -> T) -> T {
    struct End;
    impl Drop for End {
        fn drop(&mut self) {
            TURN.set(None);
        }
    }
    TURN.set(Some(None));
    let _end = End;
    poll()
}

/// Returns the first clock reading of this turn, or the current time outside one.
///
/// It can be as old as the turn, so it must not end a measurement or prove a lease.
#[inline]
pub fn turn_time() -> Instant {
    let turn = TURN.get();
    turn.flatten().unwrap_or_else(|| {
        let now = Instant::now();
        TURN.set(turn.map(|_| Some(now)));
        now
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn later_than(earlier: Instant) -> Instant {
        while Instant::now() <= earlier {}
        turn_time()
    }

    #[test]
    fn a_reading_lasts_for_its_turn_only() {
        let first = in_turn(|| {
            let first = turn_time();
            assert_eq!(later_than(first), first);
            first
        });
        let second = in_turn(|| later_than(first));
        let outside = later_than(second);
        assert!(first < second && second < outside && outside < later_than(outside));
    }
}
