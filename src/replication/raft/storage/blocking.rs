//! Waits for disk work without blocking the runtime.

use std::io;

use quorate_base::env::{Threads, spawn_blocking};
use tokio::sync::oneshot;

/// Runs what blocks on the disk on a thread that may.
pub(crate) async fn blocking<T: Send + 'static>(
    threads: &Threads,
    work: impl FnOnce() -> io::Result<T> + Send + 'static,
) -> io::Result<T> {
    let Some(simulation) = threads.simulation() else {
        return spawn_blocking(work).await.map_err(io::Error::other)?;
    };
    let (done, is_done) = oneshot::channel();
    simulation.later(Box::new(move || drop(done.send(work())))).await;
    is_done.await.map_err(io::Error::other)?
}

/// Returns a callback that sends what it is told.
pub(crate) fn tell(done: oneshot::Sender<Result<(), String>>) -> quorate_store::Flushed {
    Box::new(move |result| {
        let _ = done.send(result);
    })
}

/// Waits for what [`tell`] sends.
pub(crate) async fn wait(done: oneshot::Receiver<Result<(), String>>) -> io::Result<()> {
    match done.await {
        Ok(result) => result.map_err(io::Error::other),
        Err(_) => Err(io::Error::other("the log is closed")),
    }
}
