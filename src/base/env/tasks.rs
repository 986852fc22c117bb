//! Spawns tokio tasks with their types erased.
//!
//! tokio compiles its task machinery up to four times for each type that it is given. Boxing the work shares those copies.

use std::future::poll_fn;

use futures_util::future::BoxFuture;
use tokio::runtime::Handle;
use tokio::task::JoinHandle;

use super::cpu_account::CpuAccount;

/// Like [`tokio::spawn`].
pub fn spawn<T: Send + 'static>(task: impl Future<Output = T> + Send + 'static) -> JoinHandle<T> {
    tokio::spawn::<BoxFuture<'static, T>>(Box::pin(task))
}

/// Runs `work` in the task that awaits it. If that gives up, the work continues in a task of its own.
pub fn to_completion<T: Send + 'static>(
    work: impl Future<Output = T> + Send + 'static,
) -> impl Future<Output = T> {
    struct Unfinished<T: Send + 'static>(Option<BoxFuture<'static, T>>);
    impl<T: Send + 'static> Drop for Unfinished<T> {
        fn drop(&mut self) {
            if let Some(work) = self.0.take().filter(|_| Handle::try_current().is_ok()) {
                spawn(work);
            }
        }
    }
    let mut unfinished = Unfinished(Some(Box::pin(work)));
    poll_fn(move |context| {
        let unfinished = &mut unfinished;
        // Work that panics is not put back.
        let mut work = unfinished.0.take().expect("the work has not finished");
        let polled = work.as_mut().poll(context);
        unfinished.0 = polled.is_pending().then_some(work);
        polled
    })
}

/// Prepares a task for a `JoinSet`. It is charged to the caller's [`CpuAccount`].
pub fn subtask<T: Send + 'static>(task: impl Future<Output = T> + Send + 'static) -> BoxFuture<'static, T> {
    let mut task: BoxFuture<'static, T> = Box::pin(task);
    if let Some(account) = CpuAccount::current() {
        task = account.charge(task);
    }
    task
}

/// Like [`tokio::task::spawn_blocking`]. The work is charged to the caller's [`CpuAccount`].
pub fn spawn_blocking<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> JoinHandle<T> {
    let mut work: Box<dyn FnOnce() -> T + Send> = Box::new(work);
    if let Some(account) = CpuAccount::current() {
        work = Box::new(move || account.measure(work));
    }
    tokio::task::spawn_blocking(work)
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;
    use tokio::sync::oneshot;

    use super::*;

    #[tokio::test]
    async fn work_continues_after_its_caller_has_given_up() {
        for is_polled in [false, true] {
            let ((start, started), (finish, finished)) = (oneshot::channel(), oneshot::channel());
            let mut work = to_completion(async move { finish.send(started.await) });
            assert!(!is_polled || (&mut work).now_or_never().is_none());
            drop(work);
            start.send(7).unwrap();
            assert_eq!(finished.await, Ok(Ok(7)));
        }
        assert_eq!(to_completion(async { 7 }).now_or_never(), Some(7));
    }
}
