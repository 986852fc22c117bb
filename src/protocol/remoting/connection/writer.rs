//! The writing part of a connection's task: waits for answers that come later, and writes all frames.

use std::future::{pending, poll_fn};
use std::io::{self, IoSlice};
use std::panic::AssertUnwindSafe;
use std::pin::{Pin, pin};
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll};

use bytes::{Buf, Bytes};
use futures_util::future::{CatchUnwind, Either};
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt, StreamExt};
use quorate_base::env::{lock, unmapped_bytes};
use quorate_base::model::memory::Charge;
use tokio::io::{AsyncWrite, AsyncWriteExt};
use tracing::{debug, error};

use super::outbox::{Batch, Next};
use super::{Asked, Connection, backlog};
use crate::remoting::command::Command;

/// As many pieces as one system call gets; Linux takes 1024, but a pull answer has fewer than this.
const PIECES_MAX: usize = 128;

/// A buffer larger than this is given back to the allocator after use, so that one big burst does not cost memory for
/// as long as its connection lives.
const KEPT_BYTES_MAX: usize = 256 << 10;

type Pending = Pin<Box<dyn Future<Output = Command> + Send>>;

/// An answer that is on its way.
pub(super) struct Later {
    pub(super) asked: Asked,
    pub(super) answer: Pending,
    /// For the request, and for the read buffer that it may refer to.
    pub(super) memory: (Charge, Arc<Charge>),
}

impl Future for Later {
    type Output = (Asked, Command);

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        self.answer.as_mut().poll(context).map(|answer| (self.asked, answer))
    }
}

/// What the reader leaves for the writer. Wakes nobody: the writer's turn comes when the reader has no more.
#[derive(Default)]
pub(super) struct Coming(Mutex<Vec<Later>>);

impl Coming {
    pub(super) fn push(&self, later: Later) {
        lock(&self.0).push(later);
    }

    /// Moves all into an empty list, whose room the next ones get.
    fn take(&self, all: &mut Vec<Later>) {
        std::mem::swap(&mut *lock(&self.0), all);
    }
}

impl Drop for Coming {
    fn drop(&mut self) {
        let left = std::mem::take(&mut *lock(&self.0));
        let unawaited = left.into_iter().filter(|later| later.asked.unawaited);
        drop(Unawaited(unawaited.map(|later| AssertUnwindSafe(later).catch_unwind()).collect()));
    }
}

/// Requests that are being carried out and whose senders do not wait. These have done their part, and may be gone at once: the requests
/// go on when their connection ends.
struct Unawaited(FuturesUnordered<CatchUnwind<AssertUnwindSafe<Later>>>);

impl Drop for Unawaited {
    fn drop(&mut self) {
        let mut left = std::mem::take(&mut self.0);
        if !left.is_empty()
            && let Ok(runtime) = tokio::runtime::Handle::try_current()
        {
            runtime.spawn(async move { while left.next().await.is_some() {} });
        }
    }
}

/// Answers and writes until the connection closes. What is not answered by then is dropped.
pub(super) async fn run(socket: impl AsyncWrite + Unpin, connection: &Connection, coming: &Coming) {
    let mut answering = pin!(answer(connection, coming));
    // However much was read and answered in this turn, it is written.
    let mut writing = pin!(tokio::task::unconstrained(write_queued(socket, connection)));
    poll_fn(|context| {
        // First, so that what is ready is written together.
        let _ = answering.as_mut().poll(context);
        backlog::enforce(connection);
        writing.as_mut().poll(context)
    })
    .await;
    connection.close();
}

/// Puts answers into the outbox as they come. Does not resolve.
async fn answer(connection: &Connection, coming: &Coming) {
    let one_less = || {
        connection.0.under_way.fetch_sub(1, Ordering::Release);
        connection.0.drained.notify_one();
    };
    // The set wakes its task whenever it has polled all its futures, and tokio then wakes another worker. An idle one prevents that.
    let mut under_way = FuturesUnordered::from_iter([Either::Left(pending())]);
    let mut unawaited = Unawaited(FuturesUnordered::new());
    let mut new = Vec::new();
    poll_fn(|context| {
        coming.take(&mut new);
        for later in new.drain(..) {
            if later.asked.unawaited {
                unawaited.0.push(AssertUnwindSafe(later).catch_unwind());
                continue;
            }
            let Later { asked, answer, memory } = later;
            let answer = AssertUnwindSafe(answer).catch_unwind();
            under_way.push(Either::Right(async move {
                let _request = memory;
                match answer.await {
                    Ok(answer) => {
                        if let Err(answer) =
                            connection.try_answer(&asked, answer, connection.room_of_patient())
                        {
                            let _body = backlog::charge(connection, unmapped_bytes(answer.body.slices()));
                            // Many may be ready at once. In a box, as it is rare, and every request would have room for it.
                            Box::pin(connection.enqueue_with_room(&answer)).await;
                        }
                    }
                    // The hook has told where. Others must not suffer, as they would not with a task for each.
                    Err(_) => {
                        error!(peer = %connection.peer(), "a request handler panicked; no response was sent")
                    }
                }
            }));
        }
        while let Poll::Ready(Some(())) = under_way.poll_next_unpin(context) {
            one_less();
        }
        while let Poll::Ready(Some(done)) = unawaited.0.poll_next_unpin(context) {
            if let Ok((asked, answer)) = done {
                connection.answer(&asked, answer);
            }
            one_less();
        }
        Poll::Pending
    })
    .await
}

/// Writes what is queued until the connection closes.
async fn write_queued(mut socket: impl AsyncWrite + Unpin, connection: &Connection) {
    let mut closed = pin!(connection.closed());
    let mut batch = Batch::default();
    loop {
        let next = connection.outbox().take(&mut batch);
        match next {
            Next::End => break,
            Next::Wait => {
                let mut filled = pin!(connection.0.filled.notified());
                poll_fn(|context| match filled.as_mut().poll(context) {
                    // What this task has queued itself.
                    Poll::Pending if !connection.outbox().is_quiet() => Poll::Ready(()),
                    polled => polled,
                })
                .await;
                if connection.is_shared() {
                    // Whoever else is ready to run may have a frame, too: many get one system call.
                    tokio::task::yield_now().await;
                }
            }
            Next::Write => {
                let written = tokio::select! {
                    written = write(&mut socket, connection, &mut batch) => written,
                    () = &mut closed => break,
                };
                if let Err(error) = written {
                    debug!(%error, "cannot write to a connection");
                    break;
                }
                if !connection.outbox().is_quiet() {
                    // Others fill it as fast as it is written; the reader shall have its turn.
                    tokio::task::yield_now().await;
                }
            }
        }
    }
    // A clean end tells the peer at once, where a lost connection would cost it a timeout.
    // Not awaited: TLS would wait for a peer that has stopped reading.
    let _ = socket.shutdown().now_or_never();
}

async fn write(
    socket: &mut (impl AsyncWrite + Unpin),
    connection: &Connection,
    batch: &mut Batch,
) -> io::Result<()> {
    // Whole pieces that are written.
    let mut done = 0;
    let mut tail: &[u8] = &batch.tail;
    while done < batch.pieces.len() || !tail.is_empty() {
        let pieces = &batch.pieces[done..];
        let written = poll_fn(|context| poll_write(Pin::new(&mut *socket), context, pieces, tail)).await?;
        if written == 0 {
            return Err(io::ErrorKind::WriteZero.into());
        }
        let mut rest = written;
        while let Some(piece) = batch.pieces.get_mut(done) {
            if rest < piece.len() {
                piece.advance(rest);
                rest = 0;
                break;
            }
            rest -= piece.len();
            done += 1;
        }
        tail = &tail[rest..];
        note(connection, written);
    }
    socket.flush().await?;
    batch.pieces.clear();
    batch.tail.clear();
    if batch.tail.capacity() > KEPT_BYTES_MAX {
        batch.tail = Vec::new();
    }
    Ok(())
}

/// Makes one system call for `pieces` and `tail`.
fn poll_write(
    socket: Pin<&mut impl AsyncWrite>,
    context: &mut Context<'_>,
    pieces: &[Bytes],
    tail: &[u8],
) -> Poll<io::Result<usize>> {
    if pieces.is_empty() {
        // `send` bypasses the file layer that `writev` goes through.
        return socket.poll_write(context, tail);
    }
    let mut slices = [IoSlice::new(&[]); PIECES_MAX];
    let mut count = 0;
    let sources = pieces.iter().map(|piece| &**piece).chain(std::iter::once(tail));
    for (slice, source) in slices.iter_mut().zip(sources) {
        *slice = IoSlice::new(source);
        count += 1;
    }
    socket.poll_write_vectored(context, &slices[..count])
}

fn note(connection: &Connection, written: usize) {
    connection.0.sent_bytes.fetch_add(u64::try_from(written).unwrap_or(0), Ordering::Relaxed);
    let left = connection.outbox().written(written);
    if left <= connection.0.outbound_bytes_max / 2 {
        connection.0.drained.notify_one();
        connection.0.has_room.notify_waiters();
    }
}
