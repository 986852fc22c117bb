//! The threads of one replica. No request runs on them, so no request can delay a heartbeat.

use std::io;

use quorate_base::env::{EventLoop, LoopOwner, OwnedRuntime, Threads};
use quorate_base::model::memory;
use tokio::runtime::{Builder, Handle};

/// One task may block on the disk while the others continue.
const UPKEEP_WORKERS: usize = 2;

#[derive(Debug, Clone)]
pub(crate) struct Runtimes {
    /// Runs openraft, the connections and the tasks that exchange messages with them.
    pub(crate) event_loop: EventLoop,
    /// Runs the tasks that can block on the disk.
    pub(crate) upkeep: Handle,
    /// The runtime that serves clients, unless all three are the same.
    pub(crate) requests: Option<Handle>,
}

/// Ends the threads when it is dropped.
#[derive(Debug)]
pub(crate) struct Owner {
    _event_loop: LoopOwner,
    _upkeep: Option<OwnedRuntime>,
}

/// A simulation runs everything on the caller's runtime.
pub(crate) fn start(disk_threads: &Threads) -> io::Result<(Runtimes, Owner)> {
    if disk_threads.simulation().is_some() {
        let (event_loop, owner) = EventLoop::on_current_runtime();
        let runtimes = Runtimes { event_loop, upkeep: Handle::current(), requests: None };
        return Ok((runtimes, Owner { _event_loop: owner, _upkeep: None }));
    }
    // More threads than cores would only wake each other. Requests get the other half of the cores.
    let threads = std::thread::available_parallelism().map_or(1, |cores| cores.get().div_ceil(2));
    let (event_loop, owner) = EventLoop::start("raft", memory::brokers().div_ceil(threads))?;
    let upkeep = OwnedRuntime::new(
        Builder::new_multi_thread().worker_threads(UPKEEP_WORKERS).thread_name("raft-upkeep"),
    )?;
    let runtimes =
        Runtimes { event_loop, upkeep: upkeep.get().handle().clone(), requests: Some(Handle::current()) };
    Ok((runtimes, Owner { _event_loop: owner, _upkeep: Some(upkeep) }))
}
