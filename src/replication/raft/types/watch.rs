//! openraft's watch channels.
//!
//! An entry updates or polls dozens of them on each replica. tokio's are built for many receivers: an update takes eight locks, and a
//! wait takes two. Here a receiver stays registered between its waits, so polling an unchanged channel takes none.

use std::future::poll_fn;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, RwLock, RwLockReadGuard};
use std::task::{Context, Poll, Waker};

use openraft::async_runtime::watch::{RecvError, SendError, Watch, WatchReceiver, WatchSender};
use openraft::{OptionalSend, OptionalSync};
use quorate_base::env::{lock, read_lock, write_lock};

/// The bit of the version that is set when the last sender is dropped.
const CLOSED: u64 = 1;
const STEP: u64 = 2;

pub(crate) struct LightWatch;

impl Watch for LightWatch {
    type Sender<T: OptionalSend + OptionalSync> = Sender<T>;
    type Receiver<T: OptionalSend + OptionalSync> = Receiver<T>;
    type Ref<'a, T: OptionalSend + 'a> = RwLockReadGuard<'a, T>;

    fn channel<T: OptionalSend + OptionalSync>(value: T) -> (Sender<T>, Receiver<T>) {
        let signal = Signal { senders: AtomicUsize::new(1), ..Signal::default() };
        let sender = Sender(Arc::new(Shared { signal, value: RwLock::new(value) }));
        let receiver = sender.subscribe();
        (sender, receiver)
    }
}

struct Shared<T> {
    signal: Signal,
    value: RwLock<T>,
}

/// The part of a channel that is compiled only once.
#[derive(Default)]
struct Signal {
    /// Grows while the value is locked for writing.
    version: AtomicU64,
    senders: AtomicUsize,
    receivers: AtomicUsize,
    waiters: Mutex<Waiters>,
}

#[derive(Default)]
struct Waiters {
    next_key: u64,
    wakers: Vec<(u64, Waker)>,
}

/// What a receiver has seen, and how it waits for more.
struct Cursor {
    seen: u64,
    registration: Option<Registration>,
}

struct Registration {
    key: u64,
    version: u64,
    waker: Waker,
}

impl Signal {
    fn version(&self) -> u64 {
        self.version.load(Ordering::Acquire)
    }

    /// The version changes under the lock, so a registration lasts exactly as long as its version.
    fn advance(&self, by: u64) -> Vec<(u64, Waker)> {
        let mut waiters = lock(&self.waiters);
        self.version.fetch_add(by, Ordering::Release);
        std::mem::take(&mut waiters.wakers)
    }

    fn poll(&self, cursor: &mut Cursor, context: &Context<'_>) -> Poll<Result<(), RecvError>> {
        loop {
            let version = self.version();
            if version & !CLOSED != cursor.seen {
                cursor.seen = version & !CLOSED;
                return Poll::Ready(Ok(()));
            }
            if version & CLOSED != 0 {
                return Poll::Ready(Err(RecvError(())));
            }
            let is_current =
                |known: &Registration| known.version == version && known.waker.will_wake(context.waker());
            if cursor.registration.as_ref().is_some_and(is_current) {
                return Poll::Pending;
            }
            self.deregister(cursor);
            let mut waiters = lock(&self.waiters);
            if self.version() == version {
                let (key, waker) = (waiters.next_key, context.waker().clone());
                waiters.next_key += 1;
                waiters.wakers.push((key, waker.clone()));
                cursor.registration = Some(Registration { key, version, waker });
                return Poll::Pending;
            }
        }
    }

    fn deregister(&self, cursor: &mut Cursor) {
        if let Some(known) = cursor.registration.take().filter(|known| known.version == self.version()) {
            lock(&self.waiters).wakers.retain(|(key, _)| *key != known.key);
        }
    }
}

fn wake(wakers: Vec<(u64, Waker)>) {
    wakers.into_iter().for_each(|(_, waker)| waker.wake());
}

pub(crate) struct Sender<T>(Arc<Shared<T>>);

impl<T: OptionalSend + OptionalSync> WatchSender<LightWatch, T> for Sender<T> {
    fn send(&self, mut value: T) -> Result<(), SendError<T>> {
        if self.0.signal.receivers.load(Ordering::Relaxed) == 0 {
            return Err(SendError(value));
        }
        self.send_if_modified(|current| {
            std::mem::swap(current, &mut value);
            true
        });
        Ok(())
    }

    fn send_if_modified<F: FnOnce(&mut T) -> bool>(&self, modify: F) -> bool {
        let mut value = write_lock(&self.0.value);
        let is_modified = modify(&mut value);
        if is_modified {
            let wakers = self.0.signal.advance(STEP);
            drop(value);
            wake(wakers);
        }
        is_modified
    }

    fn borrow_watched(&self) -> RwLockReadGuard<'_, T> {
        read_lock(&self.0.value)
    }

    fn subscribe(&self) -> Receiver<T> {
        Receiver::new(&self.0, self.0.signal.version())
    }
}

impl<T> Clone for Sender<T> {
    fn clone(&self) -> Self {
        self.0.signal.senders.fetch_add(1, Ordering::Relaxed);
        Self(Arc::clone(&self.0))
    }
}

impl<T> Drop for Sender<T> {
    fn drop(&mut self) {
        if self.0.signal.senders.fetch_sub(1, Ordering::AcqRel) == 1 {
            wake(self.0.signal.advance(CLOSED));
        }
    }
}

pub(crate) struct Receiver<T> {
    shared: Arc<Shared<T>>,
    cursor: Cursor,
}

impl<T> Receiver<T> {
    fn new(shared: &Arc<Shared<T>>, seen: u64) -> Self {
        shared.signal.receivers.fetch_add(1, Ordering::Relaxed);
        Self { shared: Arc::clone(shared), cursor: Cursor { seen, registration: None } }
    }
}

impl<T: OptionalSend + OptionalSync> WatchReceiver<LightWatch, T> for Receiver<T> {
    fn changed(&mut self) -> impl Future<Output = Result<(), RecvError>> + Send {
        poll_fn(|context| self.shared.signal.poll(&mut self.cursor, context))
    }

    fn borrow_watched(&self) -> RwLockReadGuard<'_, T> {
        read_lock(&self.shared.value)
    }

    fn borrow_and_update(&mut self) -> RwLockReadGuard<'_, T> {
        let value = read_lock(&self.shared.value);
        self.cursor.seen = self.shared.signal.version() & !CLOSED;
        value
    }
}

impl<T> Clone for Receiver<T> {
    fn clone(&self) -> Self {
        Self::new(&self.shared, self.cursor.seen)
    }
}

impl<T> Drop for Receiver<T> {
    fn drop(&mut self) {
        self.shared.signal.deregister(&mut self.cursor);
        self.shared.signal.receivers.fetch_sub(1, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;

    use super::*;

    #[test]
    fn the_last_change_precedes_the_end_and_no_waker_stays_behind() {
        let (sender, mut receiver) = LightWatch::channel(0);
        assert!(!sender.clone().send_if_different(0));
        for _ in 0..3 {
            assert_eq!(receiver.changed().now_or_never(), None);
            assert_eq!(receiver.clone().changed().now_or_never(), None);
        }
        assert_eq!(lock(&sender.0.signal.waiters).wakers.len(), 1);
        sender.send(1).unwrap();
        drop(sender);
        assert_eq!(receiver.changed().now_or_never(), Some(Ok(())));
        assert_eq!(receiver.changed().now_or_never(), Some(Err(RecvError(()))));
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn no_wake_up_is_lost_between_threads() {
        let ((ping, mut pinged), (pong, mut ponged)) = (LightWatch::channel(0), LightWatch::channel(0));
        let echo = quorate_base::env::spawn(async move {
            while pinged.changed().await.is_ok() {
                pong.send(*pinged.borrow_and_update()).unwrap();
            }
        });
        for number in 1..2000 {
            ping.send(number).unwrap();
            assert_eq!(ponged.wait_until_ge(&number).await, Ok(number));
        }
        drop(ping);
        echo.await.unwrap();
    }
}
