//! The outside world: clock, randomness, files, maps, threads for them. Nothing else in the library touches them directly,
//! so that tests can hand in a clock that jumps and a disk that fails.

mod access_error;
mod allocator;
mod binary;
mod cgroup;
mod clock;
mod cpu_account;
mod disk;
mod escape;
mod event_loop;
mod faults;
pub mod fd_passing;
mod known_bad;
mod log_destination;
mod log_file;
mod log_once;
mod logging;
mod machine;
mod mmap;
mod mounts;
mod mutex;
mod new_folder;
mod owner;
mod portable;
mod process;
mod random;
mod service;
mod spares;
mod spool;
mod tasks;
pub mod test_tier;
pub mod test_volume;
mod text;
mod threads;
mod ticks;
mod usage;
mod zone;

pub use access_error::explain_access;
pub use allocator::fit_allocator;
pub use binary::{from_binary, take_binary, to_binary};
pub use clock::Clock;
pub use cpu_account::CpuAccount;
pub use disk::{Disk, File, Lock, lacks_room};
pub use escape::{Escaped, is_control};
pub use event_loop::{EventLoop, JobFailed, LoopOwner, OwnedRuntime, aside, aside_at_once};
pub use faults::{Change, Faults};
pub use known_bad::KnownBad;
pub use log_destination::{announce_boot, announce_proxy_boot};
pub use log_file::LogFile;
pub use log_once::LogOnce;
pub use logging::{LogOptions, log_to_file, report_error, report_warnings, start_logging};
pub use machine::{data_limit, memory_bytes, raise_file_limit};
pub use mmap::{Map, prefetch, unmapped_bytes};
pub use mounts::{HeldFolder, check_mounted, is_volume_root};
pub use mutex::{lock, read_lock, unlocked, wait, write_lock};
pub use new_folder::NewFolder;
pub use owner::Owner;
pub use portable::{has_linux_calls, interrupt_when_orphaned};
pub use process::{CLOSED_PIPE, is_closed_pipe, own_command, parse_options, print_lines};
pub use random::Random;
pub use service::{
    Reload, ServerSignals, Stop, has_descriptor_store, notify_ready, reload_on_hangup, store_descriptors,
    take_stored_descriptors, without_start_timeout,
};
pub use spool::Spool;
pub use tasks::{spawn, spawn_blocking, subtask, to_completion};
pub use text::{
    PropertiesEncoding, TextError, check_no_nul, decode_json, decode_text, is_malformed,
    without_json_comments,
};
pub use threads::{Bell, Job, Simulation, Thread, Threads, Turn, UnderWay, Work};
pub use ticks::{next_tick, tick};
pub use usage::DiskUsage;
pub use zone::Zone;
