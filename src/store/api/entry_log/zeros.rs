//! Writes zeros ahead of small entries, which makes their syncs cheaper.
//!
//! The first write to an allocated block changes the file's metadata, so its sync also writes the file system's journal. Zeros pay
//! for that once per window. The segment reads as zeros after the end of the log anyway, so its content does not change.

use quorate_base::model::PhysicalOffset;

const WINDOW_BYTES: u64 = 512 << 10;
/// For a larger write, writing each block twice costs more than it saves.
const SMALL_BYTES: u64 = 64 << 10;

static ZEROS: [u8; 4096] = [0; 4096];

/// Returns what to write after `start..end`: the rest of the window, if a small write has just entered it.
pub(super) fn zeros_ahead<'a>(
    start: PhysicalOffset,
    end: PhysicalOffset,
    segment_end: PhysicalOffset,
) -> impl Iterator<Item = &'a [u8]> {
    let window = end.0 / WINDOW_BYTES;
    let is_due = end.0 - start.0 <= SMALL_BYTES && start.0 / WINDOW_BYTES < window;
    let until = if is_due { ((window + 1) * WINDOW_BYTES).min(segment_end.0) } else { end.0 };
    let len = usize::try_from(until - end.0).expect("a window is small");
    (0..len).step_by(ZEROS.len()).map(move |at| &ZEROS[..ZEROS.len().min(len - at)])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_small_write_that_enters_a_window_fills_it_and_never_beyond_the_segment() {
        const W: u64 = WINDOW_BYTES;
        for (start, end, segment_end, expected) in [
            (W - 10, W + 90, 4 * W, W - 90),
            (W - 10, W, 4 * W, W),
            (W - 10, W + 90, W + 5000, 4910),
            (W, W + 100, 4 * W, 0),
            (W - 10, W + SMALL_BYTES, 4 * W, 0),
        ] {
            let zeros = zeros_ahead(PhysicalOffset(start), PhysicalOffset(end), PhysicalOffset(segment_end));
            assert_eq!(zeros.map(|part| part.len() as u64).sum::<u64>(), expected, "{start}..{end}");
        }
    }
}
