//! Progress bars for long work. They are drawn on standard error, and only if it is a terminal.

use std::io::{self, IsTerminal, Write};
use std::time::Duration;

use indicatif::{HumanDuration, ProgressBar, ProgressFinish, ProgressStyle};
use quorate_base::env::Clock;

/// Between two lines about the progress.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(5);

/// Returns a bar that counts items. It disappears when it is dropped.
pub(super) fn items(label: &'static str, total: usize) -> ProgressBar {
    bar(label, total as u64, "{msg} [{wide_bar}] {human_pos}/{human_len}, {eta} left")
}

/// Returns a bar that counts bytes. It disappears when it is dropped.
pub(super) fn bytes(label: &'static str, total: u64) -> ProgressBar {
    bar(label, total, "{msg} [{wide_bar}] {bytes}/{total_bytes}, {bytes_per_sec}, {eta} left")
}

fn bar(label: &'static str, total: u64, template: &str) -> ProgressBar {
    let style =
        ProgressStyle::with_template(template).expect("the templates are valid").progress_chars("=> ");
    ProgressBar::new(total).with_style(style).with_message(label).with_finish(ProgressFinish::AndClear)
}

/// Returns a function that reports the bytes read: as a progress bar on a terminal, and otherwise as log lines.
pub(super) fn log(total: u64) -> impl FnMut(u64) {
    reporter(bytes("reading the log", total), move |read| {
        format!("read {} of {} MiB", read >> 20, total >> 20)
    })
}

/// Like [`log`], for a number of messages.
pub(super) fn messages(total: u64) -> impl FnMut(u64) {
    reporter(items("messages", usize::try_from(total).unwrap_or(usize::MAX)), move |read| {
        format!("processed {read} of {total} messages")
    })
}

fn reporter(bar: ProgressBar, line: impl Fn(u64) -> String) -> impl FnMut(u64) {
    let (clock, is_terminal) = (Clock::system(), io::stderr().is_terminal());
    let mut told = None;
    move |read| {
        bar.set_position(read);
        if !is_terminal && told.is_none_or(|told| clock.elapsed(told) >= PROGRESS_INTERVAL) {
            // The first line comes before the speed is known.
            let left =
                told.replace(clock.instant()).map(|_| format!(", about {} left", HumanDuration(bar.eta())));
            let _ = writeln!(io::stderr(), "{}{}", line(read), left.unwrap_or_default());
        }
    }
}
