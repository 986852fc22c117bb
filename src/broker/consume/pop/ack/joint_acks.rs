//! Joins the acknowledgements of one delivery that arrive together, so that they share one record.
//!
//! A connection decodes the requests of one read before it polls any of them. An acknowledgement therefore stays open for others until
//! its first poll, and waits for no timer. An ordered one also stays open while it waits for its queue. If a joint acknowledgement
//! fails, each is repeated alone, and so gets its own result.

use std::collections::HashMap;
use std::collections::hash_map::Entry;
use std::sync::{Arc, Mutex};

use futures_util::FutureExt;
use futures_util::future::{BoxFuture, Shared, WeakShared};
use quorate_base::env::lock;

use crate::consume::pop::receipt::IfStale;
use crate::consume::pop::revival::records::{Identity, MESSAGES_MAX};
use crate::error::Error;

/// The acknowledged messages of one pop.
#[derive(Debug, Clone)]
pub(in crate::consume::pop) struct Acknowledged {
    pub(in crate::consume::pop) identity: Identity,
    pub(in crate::consume::pop) offsets: Vec<i64>,
    pub(in crate::consume::pop) invisible_time: i64,
    pub(in crate::consume::pop) revive_qid: i32,
}

/// Resolves to whether the acknowledgements were applied. Any of its waiters drives it.
type Applied = BoxFuture<'static, bool>;

#[derive(Debug, Default)]
pub(in crate::consume::pop) struct JointAcks(Arc<Mutex<HashMap<Identity, Open>>>);

#[derive(Debug)]
struct Open {
    acked: Acknowledged,
    if_stale: IfStale,
    applied: Option<WeakShared<Applied>>,
}

/// Removes an entry of the table, also if no request waits for it any more.
struct Closing {
    table: Arc<Mutex<HashMap<Identity, Open>>>,
    identity: Option<Identity>,
}

impl Closing {
    fn close(&mut self) -> Option<Acknowledged> {
        let identity = self.identity.take()?;
        lock(&self.table).remove(&identity).map(|open| open.acked)
    }
}

impl Drop for Closing {
    fn drop(&mut self) {
        self.close();
    }
}

impl JointAcks {
    /// Returns the result of `acked`, which has one offset. Others can join it until `ready` resolves, whose output `apply` gets.
    pub(in crate::consume::pop) fn add<R, L, A, F>(
        &self,
        acked: Acknowledged,
        if_stale: IfStale,
        (ready, apply): (R, A),
    ) -> impl Future<Output = Result<(), Error>> + use<R, L, A, F>
    where
        R: Future<Output = Option<L>> + Send + 'static,
        L: Send + 'static,
        A: FnOnce(Acknowledged, Option<L>) -> F + Clone + Send + 'static,
        F: Future<Output = Result<(), Error>> + Send + 'static,
    {
        let failure = Arc::new(Mutex::new(None));
        let joint = self.join(&acked, if_stale, ready, (&apply, &failure));
        async move {
            if let Some(joint) = joint
                && joint.await
            {
                return Ok(());
            }
            let failure = lock(&failure).take();
            match failure {
                Some(error) => Err(error),
                // Boxed because the future is large and rarely needed.
                None => Box::pin(apply(acked, None)).await,
            }
        }
    }

    /// Returns `None` if `acked` has to be applied alone. If it opens an entry that no other joins, `failure` gets its error.
    fn join<L: Send + 'static, A, F>(
        &self,
        acked: &Acknowledged,
        if_stale: IfStale,
        ready: impl Future<Output = Option<L>> + Send + 'static,
        (apply, failure): (&A, &Arc<Mutex<Option<Error>>>),
    ) -> Option<Shared<Applied>>
    where
        A: FnOnce(Acknowledged, Option<L>) -> F + Clone + Send + 'static,
        F: Future<Output = Result<(), Error>> + Send + 'static,
    {
        match lock(&self.0).entry(acked.identity.clone()) {
            Entry::Occupied(open) => {
                let open = open.into_mut();
                let Acknowledged { offsets, invisible_time, revive_qid, .. } = &mut open.acked;
                let fits = (open.if_stale, *invisible_time, *revive_qid)
                    == (if_stale, acked.invisible_time, acked.revive_qid)
                    && offsets.len() < MESSAGES_MAX
                    && !offsets.contains(&acked.offsets[0]);
                let applied = open.applied.as_ref().filter(|_| fits)?.upgrade()?;
                offsets.push(acked.offsets[0]);
                Some(applied)
            }
            Entry::Vacant(place) => {
                let mut closing =
                    Closing { table: Arc::clone(&self.0), identity: Some(acked.identity.clone()) };
                let (apply, failure) = (apply.clone(), Arc::clone(failure));
                let applied = async move {
                    let ready = ready.await;
                    let Some(all) = closing.close() else { return false };
                    let is_alone = all.offsets.len() == 1;
                    let Err(error) = apply(all, ready).await else { return true };
                    *lock(&failure) = is_alone.then_some(error);
                    false
                };
                let applied = applied.boxed().shared();
                place.insert(Open { acked: acked.clone(), if_stale, applied: applied.downgrade() });
                Some(applied)
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use futures_util::future::join_all;
    use quorate_base::model::QueueId;

    use super::*;

    const STALE: i64 = 13;

    #[derive(Default)]
    struct Log {
        acks: JointAcks,
        applied: Arc<Mutex<Vec<Vec<i64>>>>,
        queue: Arc<tokio::sync::Mutex<()>>,
    }

    impl Log {
        fn ack(&self, pop_time: i64, offset: i64, if_stale: IfStale) -> impl Future<Output = bool> + use<> {
            let identity =
                Identity { topic: "T".into(), group: "G".into(), queue_id: QueueId(0), start: 0, pop_time };
            let applied = Arc::clone(&self.applied);
            let apply = move |acked: Acknowledged, locked| async move {
                drop(locked);
                lock(&applied).push(acked.offsets.clone());
                tokio::task::yield_now().await;
                if acked.offsets.contains(&STALE) { Err(Error::NoMessage(String::new())) } else { Ok(()) }
            };
            let acked = Acknowledged { identity, offsets: vec![offset], invisible_time: 1, revive_qid: 0 };
            let ready = Arc::clone(&self.queue).lock_owned().map(Some);
            self.acks.add(acked, if_stale, (ready, apply)).map(|result| result.is_ok())
        }

        fn take(&self) -> Vec<Vec<i64>> {
            assert!(lock(&self.acks.0).is_empty());
            std::mem::take(&mut lock(&self.applied))
        }
    }

    #[tokio::test]
    async fn only_equal_requests_for_other_messages_of_one_delivery_are_joined() {
        let log = Log::default();
        let acks = [
            (1, 0, IfStale::Ignore),
            (2, 1, IfStale::Ignore),
            (1, 2, IfStale::Ignore),
            (1, 2, IfStale::Ignore),
            (1, 3, IfStale::Reject),
        ];
        assert_eq!(
            join_all(acks.map(|(pop_time, offset, if_stale)| log.ack(pop_time, offset, if_stale))).await,
            [true; 5]
        );
        assert_eq!(log.take(), [vec![0, 2], vec![1], vec![2], vec![3]]);

        join_all((100..133).map(|offset| log.ack(1, offset, IfStale::Ignore)).collect::<Vec<_>>()).await;
        assert_eq!(log.take(), [(100..132).collect(), vec![132]]);
    }

    #[tokio::test]
    async fn requests_that_arrive_while_the_queue_is_locked_are_joined() {
        let log = Log::default();
        let locked = log.queue.lock().await;
        let acks = [0, 1, 2].map(|offset| {
            let mut ack = Box::pin(log.ack(1, offset, IfStale::Ignore));
            assert!(ack.as_mut().now_or_never().is_none());
            ack
        });
        drop(locked);
        assert_eq!(join_all(acks).await, [true; 3]);
        assert_eq!(log.take(), [[0, 1, 2]]);
    }

    #[tokio::test]
    async fn a_stale_handle_fails_only_its_own_request() {
        let log = Log::default();
        assert_eq!(
            join_all([1, STALE, 2].map(|offset| log.ack(1, offset, IfStale::Reject))).await,
            [true, false, true]
        );
        assert_eq!(log.take()[0], [1, STALE, 2]);
        assert!(!log.ack(1, STALE, IfStale::Reject).await);
        assert_eq!(log.take(), [[STALE]]);
    }

    #[tokio::test]
    async fn a_cancelled_request_leaves_no_entry_and_does_not_stop_the_others() {
        let log = Log::default();
        drop(log.ack(1, 0, IfStale::Ignore));
        assert!(log.take().is_empty());

        let (mut first, second) = (Box::pin(log.ack(1, 0, IfStale::Ignore)), log.ack(1, 1, IfStale::Ignore));
        assert!(first.as_mut().now_or_never().is_none());
        drop(first);
        let late = log.ack(1, 2, IfStale::Ignore);
        assert!(second.await && late.await);
        assert_eq!(log.take(), [vec![0, 1], vec![2]]);
    }
}
