//! `mqbroker`: runs brokers. See `quorate::broker`.

use std::process::ExitCode;

#[cfg(target_os = "linux")]
#[global_allocator]
static ALLOCATOR: tikv_jemallocator::Jemalloc = tikv_jemallocator::Jemalloc;

fn main() -> ExitCode {
    quorate_base::env::fit_allocator();
    quorate::broker::run_main(std::env::args_os().collect())
}
