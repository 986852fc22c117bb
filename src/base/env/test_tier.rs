//! Test tiers and skipped tests. Only tests use this module.

use std::io::Write as _;

/// Returns how many seeds or rounds a randomized test runs.
///
/// Precedence: the environment variable `variable`, then `full` if `QUORATE_TEST_TIER=full`, then `quick`.
pub fn rounds(variable: &str, quick: usize, full: usize) -> usize {
    if let Ok(text) = std::env::var(variable) {
        return text.parse().unwrap_or_else(|_| panic!("{variable}={text}: expected a number"));
    }
    match std::env::var("QUORATE_TEST_TIER").as_deref() {
        Ok("full") => full,
        Ok("quick") | Err(_) => quick,
        Ok(other) => panic!("QUORATE_TEST_TIER={other}: expected quick or full"),
    }
}

/// Reports that the current test cannot run because the machine lacks `requirement`. Fails the test if `CI` is set.
pub fn skip(requirement: &str) {
    assert!(std::env::var_os("CI").is_none(), "CI requires {requirement}");
    let thread = std::thread::current();
    let line =
        format!("SKIPPED {}: requires {}\n", thread.name().unwrap_or("a test"), requirement.trim_end());
    // The test harness captures `eprintln!` and hides it when a test passes. It does not capture the handle.
    std::io::stderr().write_all(line.as_bytes()).expect("standard error is writable");
}
