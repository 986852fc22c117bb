//! Threads on a host. A network namespace is a property of a thread.

use std::thread::JoinHandle;

use anyhow::Result;

use super::sys;

/// Runs clients in a new thread, in the network namespace of their host.
pub(crate) fn on_host<T: Send + 'static>(
    namespace: String,
    clients: impl AsyncFnOnce() -> T + Send + 'static,
) -> JoinHandle<Result<T>> {
    std::thread::spawn(move || {
        sys::enter_namespace(&namespace)?;
        Ok(tokio::runtime::Builder::new_current_thread().enable_all().build()?.block_on(clients()))
    })
}

pub(crate) async fn join<T: Send + 'static>(thread: JoinHandle<Result<T>>) -> Result<T> {
    let joined = tokio::task::spawn_blocking(move || thread.join()).await?;
    joined.map_err(|_| anyhow::anyhow!("a client panicked"))?
}
