//! A thread with a single-threaded tokio runtime, which also does short disk work between its tasks.
//!
//! Waking a thread costs more than a small write, so the loop runs such *jobs* itself whenever its tasks wait. It leaves
//! `Runtime::block_on` for that, and so another thread can enter it and run the tasks if a job blocks.

use std::cell::RefCell;
use std::collections::VecDeque;
use std::future::poll_fn;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, LazyLock, Mutex, Weak};
use std::task::{Poll, Waker};
use std::thread::Thread;
use std::time::Duration;
use std::{fmt, io, mem};

use futures_util::future::BoxFuture;
use tokio::runtime::{Builder, Handle, Runtime};
use tokio::sync::{Notify, oneshot};
use tokio::task::JoinHandle;
use tracing::warn;

use super::machine::data_limit;
use super::mutex::lock;

/// Another thread takes over the tasks after a job has lasted for one to two intervals.
const WATCH_INTERVAL: Duration = Duration::from_millis(15);

thread_local! {
    /// The loop whose task this thread is polling.
    static CURRENT: RefCell<Option<EventLoop>> = const { RefCell::new(None) };
}

static WATCHED: Mutex<Vec<Watched>> = Mutex::new(Vec::new());
static WATCHER: LazyLock<io::Result<Thread>> = LazyLock::new(|| {
    Ok(std::thread::Builder::new().name("job-watcher".into()).spawn(watch)?.thread().clone())
});

/// A loop that has a thread, and its count of turns at the last look.
type Watched = (Weak<Shared>, Weak<OwnedRuntime>, u64);
type Job = Box<dyn FnOnce() + Send>;

/// Clones are the same loop.
#[derive(Clone)]
pub struct EventLoop(Arc<Shared>);

struct Shared {
    runtime: Handle,
    has_thread: bool,
    state: Mutex<State>,
    /// Rises before and after each turn of jobs, so it is odd during one.
    turns: AtomicU64,
    turn_ended: Notify,
    is_paused: AtomicBool,
}

#[derive(Default)]
struct State {
    jobs: VecDeque<Job>,
    runner: Option<Waker>,
    is_stopped: bool,
    paused_tasks: Vec<Waker>,
}

/// Cancels the tasks of a loop, and ends its thread, when it is dropped.
#[derive(Debug)]
pub struct LoopOwner(EventLoop);

/// Unlike a plain runtime, it can be dropped anywhere, and does not wait for blocking work.
pub struct OwnedRuntime(Option<Runtime>);

#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("the job panicked, or its replica has stopped")]
pub struct JobFailed;

impl EventLoop {
    pub fn start(name: &str) -> io::Result<(Self, LoopOwner)> {
        let watcher = WATCHER.as_ref().map_err(|error| io::Error::new(error.kind(), error.to_string()))?;
        let runtime =
            Arc::new(OwnedRuntime::new(Builder::new_current_thread().thread_name(format!("{name}-disk")))?);
        let this = Self::new(runtime.get().handle().clone(), true);
        lock(&WATCHED).push((Arc::downgrade(&this.0), Arc::downgrade(&runtime), 0));
        let shared = Arc::clone(&this.0);
        std::thread::Builder::new().name(name.into()).spawn(move || {
            let _entered = runtime.get().enter();
            while let Some(jobs) = runtime.get().block_on(shared.next_jobs()) {
                shared.run(jobs, || watcher.unpark());
            }
        })?;
        Ok((this.clone(), LoopOwner(this)))
    }

    /// Returns a loop without a thread, whose tasks and jobs run on the caller's runtime. Simulations control time and order with it.
    pub fn on_current_runtime() -> (Self, LoopOwner) {
        let this = Self::new(Handle::current(), false);
        let shared = Arc::clone(&this.0);
        super::spawn(async move {
            while let Some(jobs) = shared.next_jobs().await {
                shared.run(jobs, || ());
            }
        });
        (this.clone(), LoopOwner(this))
    }

    fn new(runtime: Handle, has_thread: bool) -> Self {
        let (state, turns, turn_ended, is_paused) = Default::default();
        Self(Arc::new(Shared { runtime, has_thread, state, turns, turn_ended, is_paused }))
    }

    /// Like [`tokio::spawn`]. The task must not block; [`aside`] runs such work.
    pub fn spawn<T: Send + 'static>(&self, task: impl Future<Output = T> + Send + 'static) -> JoinHandle<T> {
        let (this, mut task): (_, BoxFuture<'static, T>) = (self.clone(), Box::pin(task));
        let mut current = Some(this.clone());
        self.0.runtime.spawn::<BoxFuture<'static, T>>(Box::pin(poll_fn(move |context| {
            if this.0.is_paused.load(Ordering::Relaxed) {
                lock(&this.0.state).paused_tasks.push(context.waker().clone());
                return Poll::Pending;
            }
            let outer = CURRENT.replace(current.take());
            let polled = task.as_mut().poll(context);
            current = CURRENT.replace(outer);
            polled
        })))
    }

    /// Spawns a task on the caller's loop, or else on its runtime.
    pub fn spawn_here<T: Send + 'static>(task: impl Future<Output = T> + Send + 'static) -> JoinHandle<T> {
        match CURRENT.with_borrow(Clone::clone) {
            Some(current) => current.spawn(task),
            None => super::spawn(task),
        }
    }

    /// Stops or resumes all tasks of a loop without a thread. Simulations inject a lack of CPU with it.
    pub fn pause(&self, is_paused: bool) {
        self.0.is_paused.store(is_paused, Ordering::Relaxed);
        mem::take(&mut lock(&self.0.state).paused_tasks).into_iter().for_each(Waker::wake);
    }
}

impl Shared {
    fn update(&self, change: impl FnOnce(&mut State)) {
        let mut state = lock(&self.state);
        change(&mut state);
        let runner = state.runner.take();
        drop(state);
        runner.into_iter().for_each(Waker::wake);
    }

    fn next_jobs(&self) -> impl Future<Output = Option<VecDeque<Job>>> {
        poll_fn(|context| {
            let mut state = lock(&self.state);
            if state.jobs.is_empty() && !state.is_stopped {
                state.runner = Some(context.waker().clone());
                return Poll::Pending;
            }
            Poll::Ready(Some(mem::take(&mut state.jobs)).filter(|jobs| !jobs.is_empty()))
        })
    }

    fn run(&self, jobs: VecDeque<Job>, begun: impl FnOnce()) {
        self.turns.fetch_add(1, Ordering::SeqCst);
        begun();
        // Its caller learns of a panic from the missing result.
        jobs.into_iter().for_each(|job| drop(catch_unwind(AssertUnwindSafe(job))));
        self.turns.fetch_add(1, Ordering::SeqCst);
        self.turn_ended.notify_waiters();
    }

    /// Runs the tasks until the jobs of `turn` have ended.
    fn relieve(&self, runtime: &Runtime, turn: u64) {
        let ended = self.turn_ended.notified();
        if self.turns.load(Ordering::SeqCst) == turn {
            runtime.block_on(ended);
        }
    }
}

/// Starts a thread for each loop that is still in the turn of the last look. Sleeps while no loop has jobs.
fn watch() {
    let mut relieved: Vec<(Weak<Shared>, u64)> = Vec::new();
    loop {
        let mut is_quiet = true;
        relieved.retain(|(shared, turn)| {
            shared.upgrade().is_some_and(|it| it.turns.load(Ordering::SeqCst) == *turn)
        });
        lock(&WATCHED).retain_mut(|(weak, runtime, seen)| {
            let Some(shared) = weak.upgrade() else { return false };
            let turn = shared.turns.load(Ordering::SeqCst);
            if mem::replace(seen, turn) != turn {
                is_quiet = false;
            } else if turn % 2 == 1 && !relieved.iter().any(|(other, _)| other.ptr_eq(weak)) {
                // The last owner of a runtime drops its tasks, which can block. That must not be this thread.
                let runtime = runtime.clone();
                let relieve = move || runtime.upgrade().map(|runtime| shared.relieve(runtime.get(), turn));
                match std::thread::Builder::new().name("relief".into()).spawn(relieve) {
                    Ok(_) => relieved.push((weak.clone(), turn)),
                    Err(error) => warn!(%error, "cannot start a thread; a slow disk delays heartbeats"),
                }
            }
            true
        });
        if is_quiet {
            std::thread::park();
        } else {
            std::thread::sleep(WATCH_INTERVAL);
        }
    }
}

impl OwnedRuntime {
    pub fn new(builder: &mut Builder) -> io::Result<Self> {
        const STACK_BYTES: u64 = 2 << 20;
        if let Some(limit) = data_limit() {
            // The limit counts whole stacks, so tokio's 512 threads would take 1 GiB of it.
            builder.max_blocking_threads((limit / 8 / STACK_BYTES).clamp(16, 512) as usize);
        }
        Ok(Self(Some(builder.enable_all().build()?)))
    }

    pub fn get(&self) -> &Runtime {
        self.0.as_ref().expect("only `drop` takes it")
    }
}

impl Drop for OwnedRuntime {
    fn drop(&mut self) {
        self.0.take().into_iter().for_each(Runtime::shutdown_background);
    }
}

impl Drop for LoopOwner {
    fn drop(&mut self) {
        self.0.0.update(|state| state.is_stopped = true);
    }
}

impl<F: Future<Output: Send + 'static> + Send + 'static> hyper::rt::Executor<F> for EventLoop {
    fn execute(&self, task: F) {
        drop(self.spawn(task));
    }
}

impl fmt::Debug for EventLoop {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("EventLoop")
    }
}

impl fmt::Debug for OwnedRuntime {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("OwnedRuntime")
    }
}

/// Runs work that is usually short, but can block on the disk, as a job of the caller's loop. The jobs of a loop run in order.
pub async fn aside<T: Send + 'static>(job: impl FnOnce() -> T + Send + 'static) -> Result<T, JobFailed> {
    let Some(current) = CURRENT.with_borrow(Clone::clone) else { return Ok(job()) };
    let (result, joined) = oneshot::channel();
    current.0.update(|state| {
        state.jobs.extend((!state.is_stopped).then(|| Box::new(move || drop(result.send(job()))) as Job))
    });
    joined.await.map_err(|_| JobFailed)
}

/// Like [`aside`], ahead of the queued jobs. Drops `job` if it would have to wait for a blocked one, or if the loop has no thread.
pub fn aside_at_once(job: impl FnOnce() + Send + 'static) {
    CURRENT.with_borrow(|current| {
        if let Some(EventLoop(shared)) = current
            && shared.has_thread
            && shared.turns.load(Ordering::SeqCst) % 2 == 0
        {
            shared.update(|state| state.jobs.push_front(Box::new(job)));
        }
    });
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc;

    use futures_util::future::join;
    use tokio::time::sleep;

    use super::*;

    const SOON: Duration = Duration::from_secs(20);

    #[tokio::test]
    async fn jobs_run_on_the_thread_of_the_loop_and_a_panic_ends_only_its_own() {
        let (event_loop, _owner) = EventLoop::start("tested").unwrap();
        assert_eq!(event_loop.spawn(aside(|| panic!("on purpose"))).await.unwrap(), Err::<(), _>(JobFailed));
        let nested =
            async { EventLoop::spawn_here(aside(|| std::thread::current().name().map(str::to_owned))).await };
        assert_eq!(event_loop.spawn(nested).await.unwrap().unwrap(), Ok(Some("tested".into())));
    }

    #[tokio::test]
    async fn timers_and_busy_tasks_continue_while_a_job_blocks() {
        let (event_loop, _owner) = EventLoop::start("tested").unwrap();
        for round in 0..5 {
            let ((unblock, blocked), (start, mut started)) = (mpsc::channel(), oneshot::channel());
            let block = move || {
                start.send(()).unwrap();
                blocked.recv_timeout(SOON)
            };
            let busy = async move {
                while started.try_recv().is_err() {
                    tokio::task::yield_now().await;
                }
                sleep(Duration::from_millis(1)).await;
                unblock.send(())
            };
            assert_eq!(
                event_loop.spawn(join(aside(block), busy)).await.unwrap().0,
                Ok(Ok(())),
                "round {round}"
            );
            // The watcher falls asleep in the later rounds.
            sleep(round * WATCH_INTERVAL).await;
        }
    }

    #[tokio::test]
    async fn an_urgent_job_is_dropped_while_another_blocks() {
        let (event_loop, _owner) = EventLoop::start("tested").unwrap();
        let offer = || async {
            let (ran, has_run) = oneshot::channel();
            aside_at_once(move || ran.send(()).unwrap());
            has_run.await.is_ok()
        };
        let ((unblock, blocked), (start, started)) = (mpsc::channel(), oneshot::channel());
        assert!(event_loop.spawn(offer()).await.unwrap());
        let running = event_loop.spawn(aside(move || {
            start.send(()).unwrap();
            blocked.recv_timeout(SOON)
        }));
        started.await.unwrap();
        assert!(!event_loop.spawn(offer()).await.unwrap());
        unblock.send(()).unwrap();
        assert_eq!(running.await.unwrap(), Ok(Ok(())));
    }

    #[tokio::test]
    async fn the_tasks_end_with_the_owner() {
        let (event_loop, owner) = EventLoop::start("tested").unwrap();
        let waiting = event_loop.spawn(std::future::pending::<()>());
        drop(owner);
        assert!(waiting.await.unwrap_err().is_cancelled());
    }
}
