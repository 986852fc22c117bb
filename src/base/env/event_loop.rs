//! A thread with a single-threaded tokio runtime, which also does short disk work between its tasks.
//!
//! Waking a thread costs more than a small write, so the thread runs such *jobs* itself whenever its tasks wait. It leaves
//! `Runtime::block_on` for that, and so a new thread can take its place if a job blocks. Several loops can share one thread.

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
use tokio::sync::oneshot;
use tokio::task::{AbortHandle, JoinHandle};
use tracing::warn;

use super::machine::data_limit;
use super::mutex::lock;

/// A new thread takes over after a job has lasted for one to two intervals.
const WATCH_INTERVAL: Duration = Duration::from_millis(15);

tokio::task_local! {
    static CURRENT: EventLoop;
}

static WATCHED: Mutex<Vec<Watched>> = Mutex::new(Vec::new());
static WATCHER: LazyLock<io::Result<Thread>> = LazyLock::new(|| {
    Ok(std::thread::Builder::new().name("job-watcher".into()).spawn(watch)?.thread().clone())
});

/// The tasks and jobs of one replica. Clones are the same loop.
#[derive(Clone)]
pub struct EventLoop(Arc<Shared>);

struct Shared {
    runner: Arc<Runner>,
    /// Set while one of its jobs runs.
    is_busy: AtomicBool,
    is_paused: AtomicBool,
    is_stopped: AtomicBool,
    tasks: Mutex<Vec<AbortHandle>>,
    paused_tasks: Mutex<Vec<Waker>>,
}

/// A runtime, and the jobs of the loops that share it.
struct Runner {
    name: String,
    runtime: Handle,
    /// The most loops that its thread runs, or 0 if it has no thread.
    capacity: usize,
    queue: Mutex<Queue>,
    /// Rises before and after each job, so it is odd during one.
    turns: AtomicU64,
}

#[derive(Default)]
struct Queue {
    jobs: VecDeque<Job>,
    waker: Option<Waker>,
    loops: usize,
}

type Job = (EventLoop, Box<dyn FnOnce() + Send>);

/// A runner that has a thread.
struct Watched {
    runner: Arc<Runner>,
    /// Its last owner drops the tasks, which can block. That must not be the watcher.
    runtime: Weak<OwnedRuntime>,
    turns_seen: u64,
}

/// Cancels the tasks of a loop when it is dropped. A thread ends with its last loop.
#[derive(Debug)]
pub struct LoopOwner(EventLoop);

/// Unlike a plain runtime, it can be dropped anywhere, and does not wait for blocking work.
pub struct OwnedRuntime(Option<Runtime>);

#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("the job panicked, or its replica has stopped")]
pub struct JobFailed;

impl EventLoop {
    /// Starts a loop on a thread of that name, which it shares with up to `per_thread - 1` others.
    pub fn start(name: &str, per_thread: usize) -> io::Result<(Self, LoopOwner)> {
        let watcher = WATCHER.as_ref().map_err(|error| io::Error::new(error.kind(), error.to_string()))?;
        let mut watched = lock(&WATCHED);
        let mut runners = watched.iter().map(|it| &it.runner);
        if let Some(runner) = runners.find(|runner| runner.name == name && runner.admit()) {
            return Ok(Self::on(Arc::clone(runner)));
        }
        let runtime =
            Arc::new(OwnedRuntime::new(Builder::new_current_thread().thread_name(format!("{name}-disk")))?);
        let runner = Runner::new(name, runtime.get().handle().clone(), per_thread.max(1));
        let entry = Watched { runner: Arc::clone(&runner), runtime: Arc::downgrade(&runtime), turns_seen: 0 };
        let running = Arc::clone(&runner);
        std::thread::Builder::new().name(name.into()).spawn(move || running.drive(runtime.get(), watcher))?;
        watched.push(entry);
        Ok(Self::on(runner))
    }

    /// Returns a loop without a thread, whose tasks and jobs run on the caller's runtime. Simulations control time and order with it.
    pub fn on_current_runtime() -> (Self, LoopOwner) {
        let runner = Runner::new("", Handle::current(), 0);
        let running = Arc::clone(&runner);
        super::spawn(async move {
            while let Some(job) = running.next_job().await {
                running.run(job, || ());
            }
        });
        Self::on(runner)
    }

    fn on(runner: Arc<Runner>) -> (Self, LoopOwner) {
        let (is_busy, is_paused, is_stopped, tasks, paused_tasks) = Default::default();
        let this = Self(Arc::new(Shared { runner, is_busy, is_paused, is_stopped, tasks, paused_tasks }));
        (this.clone(), LoopOwner(this))
    }

    /// Like [`tokio::spawn`]. The task must not block; [`aside`] runs such work.
    pub fn spawn<T: Send + 'static>(&self, task: impl Future<Output = T> + Send + 'static) -> JoinHandle<T> {
        self.spawn_boxed(Box::pin(task))
    }

    fn spawn_boxed<T: Send + 'static>(&self, mut task: BoxFuture<'static, T>) -> JoinHandle<T> {
        let (shared, runner) = (Arc::clone(&self.0), &self.0.runner);
        let pausable = poll_fn(move |context| {
            if shared.is_paused.load(Ordering::Relaxed) {
                lock(&shared.paused_tasks).push(context.waker().clone());
                return Poll::Pending;
            }
            task.as_mut().poll(context)
        });
        let spawned = runner.runtime.spawn(CURRENT.scope(self.clone(), pausable));
        if runner.capacity > 0 {
            let mut tasks = lock(&self.0.tasks);
            if self.0.is_stopped.load(Ordering::SeqCst) {
                spawned.abort();
            } else {
                if tasks.len() == tasks.capacity() {
                    tasks.retain(|task| !task.is_finished());
                }
                tasks.push(spawned.abort_handle());
            }
        }
        spawned
    }

    /// Spawns a task on the caller's loop, or else on its runtime.
    pub fn spawn_here<T: Send + 'static>(task: impl Future<Output = T> + Send + 'static) -> JoinHandle<T> {
        match CURRENT.try_get() {
            Ok(current) => current.spawn(task),
            Err(_) => super::spawn(task),
        }
    }

    /// Returns whether the caller's jobs can delay another loop.
    pub fn shares_thread() -> bool {
        CURRENT.try_with(|current| current.0.runner.capacity > 1).unwrap_or(false)
    }

    /// Stops or resumes all tasks of a loop without a thread. Simulations inject a lack of CPU with it.
    pub fn pause(&self, is_paused: bool) {
        self.0.is_paused.store(is_paused, Ordering::Relaxed);
        mem::take(&mut *lock(&self.0.paused_tasks)).into_iter().for_each(Waker::wake);
    }

    /// Hands a job to `queue`, unless the loop has stopped.
    fn submit(&self, work: Box<dyn FnOnce() + Send>, queue: fn(&mut VecDeque<Job>, Job)) {
        self.0.runner.update(|state| {
            if !self.0.is_stopped.load(Ordering::SeqCst) {
                queue(&mut state.jobs, (self.clone(), work));
            }
        });
    }
}

impl Runner {
    fn new(name: &str, runtime: Handle, capacity: usize) -> Arc<Self> {
        let queue = Mutex::new(Queue { loops: 1, ..Queue::default() });
        Arc::new(Self { name: name.into(), runtime, capacity, queue, turns: AtomicU64::new(0) })
    }

    /// Counts one more loop, if there is room and the thread has not been told to end.
    fn admit(&self) -> bool {
        let mut queue = lock(&self.queue);
        let has_room = (1..self.capacity).contains(&queue.loops);
        queue.loops += usize::from(has_room);
        has_room
    }

    fn update(&self, change: impl FnOnce(&mut Queue)) {
        let mut queue = lock(&self.queue);
        change(&mut queue);
        let waker = queue.waker.take();
        drop(queue);
        waker.into_iter().for_each(Waker::wake);
    }

    /// Runs tasks and jobs until the last loop has stopped, or another thread has taken over.
    fn drive(&self, runtime: &Runtime, watcher: &Thread) {
        let _entered = runtime.enter();
        while let Some(job) = runtime.block_on(self.next_job()) {
            if !self.run(job, || watcher.unpark()) {
                // The job's loop may have further jobs.
                return self.update(|_| ());
            }
        }
    }

    fn next_job(&self) -> impl Future<Output = Option<Job>> {
        poll_fn(|context| {
            let mut queue = lock(&self.queue);
            let next = queue.jobs.iter().position(|(owner, _)| !owner.0.is_busy.load(Ordering::SeqCst));
            if next.is_none() && (queue.loops > 0 || !queue.jobs.is_empty()) {
                queue.waker = Some(context.waker().clone());
                return Poll::Pending;
            }
            Poll::Ready(next.and_then(|at| queue.jobs.remove(at)))
        })
    }

    /// Returns `false` if another thread has taken over meanwhile.
    fn run(&self, (owner, work): Job, begun: impl FnOnce()) -> bool {
        owner.0.is_busy.store(true, Ordering::SeqCst);
        let turn = self.turns.fetch_add(1, Ordering::SeqCst) + 1;
        begun();
        // Its caller learns of a panic from the missing result.
        drop(catch_unwind(AssertUnwindSafe(work)));
        owner.0.is_busy.store(false, Ordering::SeqCst);
        self.end(turn)
    }

    /// Ends a turn. Of all threads that try, one succeeds, and continues to drive the runtime.
    fn end(&self, turn: u64) -> bool {
        self.turns.compare_exchange(turn, turn + 1, Ordering::SeqCst, Ordering::SeqCst).is_ok()
    }
}

/// Replaces each thread that is still in the job of the last look. Sleeps while no thread has jobs.
fn watch() {
    loop {
        let mut is_quiet = true;
        lock(&WATCHED).retain_mut(|watched| {
            let turn = watched.runner.turns.load(Ordering::SeqCst);
            let (has_moved, is_in_job) = (mem::replace(&mut watched.turns_seen, turn) != turn, turn % 2 == 1);
            is_quiet &= !has_moved && !is_in_job;
            if is_in_job && !has_moved {
                watched.replace_thread(turn);
            }
            watched.runtime.strong_count() > 0
        });
        if is_quiet {
            std::thread::park();
        } else {
            std::thread::sleep(WATCH_INTERVAL);
        }
    }
}

impl Watched {
    fn replace_thread(&self, turn: u64) {
        let (runner, runtime, watcher) =
            (Arc::clone(&self.runner), self.runtime.clone(), std::thread::current());
        let take_over = move || {
            if let Some(runtime) = runtime.upgrade()
                && runner.end(turn)
            {
                runner.drive(runtime.get(), &watcher);
            }
        };
        if let Err(error) = std::thread::Builder::new().name(self.runner.name.clone()).spawn(take_over) {
            warn!(%error, "cannot start a thread, so a slow disk delays heartbeats; will retry");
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
        let Self(EventLoop(shared)) = self;
        shared.is_stopped.store(true, Ordering::SeqCst);
        mem::take(&mut *lock(&shared.tasks)).iter().for_each(AbortHandle::abort);
        shared.runner.update(|queue| queue.loops -= 1);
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
    let Ok(current) = CURRENT.try_get() else { return Ok(job()) };
    let (result, joined) = oneshot::channel();
    current.submit(Box::new(move || drop(result.send(job()))), VecDeque::push_back);
    joined.await.map_err(|_| JobFailed)
}

/// Like [`aside`], ahead of the queued jobs. Drops `job` if it would have to wait for a blocked one, or if the loop has no thread.
pub fn aside_at_once(job: impl FnOnce() + Send + 'static) {
    if let Ok(current) = CURRENT.try_get()
        && current.0.runner.capacity > 0
        && !current.0.is_busy.load(Ordering::SeqCst)
    {
        current.submit(Box::new(job), VecDeque::push_front);
    }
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
        let (event_loop, _owner) = EventLoop::start("tested", 1).unwrap();
        assert_eq!(event_loop.spawn(aside(|| panic!("on purpose"))).await.unwrap(), Err::<(), _>(JobFailed));
        let nested =
            async { EventLoop::spawn_here(aside(|| std::thread::current().name().map(str::to_owned))).await };
        assert_eq!(event_loop.spawn(nested).await.unwrap().unwrap(), Ok(Some("tested".into())));
    }

    #[tokio::test]
    async fn timers_and_busy_tasks_continue_while_a_job_blocks() {
        let (event_loop, _owner) = EventLoop::start("tested", 1).unwrap();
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
        let (event_loop, _owner) = EventLoop::start("tested", 1).unwrap();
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
    async fn a_blocked_job_delays_only_the_later_jobs_of_its_own_loop() {
        let [(blocked_loop, _first), (other, _second)] =
            [(); 2].map(|()| EventLoop::start("blocking", 2).unwrap());
        let ((unblock, blocked), (start, started)) = (mpsc::channel(), oneshot::channel());
        let order = Arc::new(Mutex::new(Vec::new()));
        let note = |name| {
            let order = Arc::clone(&order);
            move || lock(&order).push(name)
        };
        let end = note("blocked");
        let block = move || {
            start.send(()).unwrap();
            blocked.recv_timeout(SOON).map(|()| end())
        };
        let both = blocked_loop.spawn(join(aside(block), aside(note("later"))));
        started.await.unwrap();
        other.spawn(aside(note("other"))).await.unwrap().unwrap();
        unblock.send(()).unwrap();
        assert_eq!(both.await.unwrap(), (Ok(Ok(())), Ok(())));
        assert_eq!(*lock(&order), ["other", "blocked", "later"]);
    }

    #[tokio::test]
    async fn loops_share_a_thread_up_to_its_capacity_and_stop_alone() {
        let [(first, owner), (second, _second), (third, _third)] =
            [(); 3].map(|()| EventLoop::start("sharing", 2).unwrap());
        let thread = async |event_loop: &EventLoop| {
            event_loop.spawn(async { std::thread::current().id() }).await.unwrap()
        };
        assert_eq!(thread(&first).await, thread(&second).await);
        assert_ne!(thread(&first).await, thread(&third).await);
        let waiting = first.spawn(std::future::pending::<()>());
        drop(owner);
        assert!(waiting.await.unwrap_err().is_cancelled());
        assert!(first.spawn(std::future::pending::<()>()).await.unwrap_err().is_cancelled());
        let (restarted, _owner) = EventLoop::start("sharing", 2).unwrap();
        assert_eq!(thread(&restarted).await, thread(&second).await);
    }
}
