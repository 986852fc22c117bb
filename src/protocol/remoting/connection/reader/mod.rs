//! The task of a connection, and its reading part.

mod large;

use std::future::poll_fn;
use std::io;
use std::panic::AssertUnwindSafe;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::Poll;
use std::time::Duration;

use bytes::{BufMut, BytesMut};
use futures_util::FutureExt;
use futures_util::future::FusedFuture;
use quorate_base::model::limits::Exceeded;
use quorate_base::model::memory::{Account, Charge};
use tokio::io::AsyncReadExt;
use tokio::net::TcpStream;
use tracing::{debug, warn};

use super::writer::{self, Coming, Later};
use super::{Answer, Asked, Connection, Limits, Service, backlog, pool, proxy};
use crate::remoting::anonymous::AnonymousBudget;
use crate::remoting::frame::{self, FrameError};
use crate::remoting::pacing::SLICE_BYTES;
use crate::remoting::wrong_port;
use crate::tls::{self, Acceptor, ReadHalf, Stream};

/// The first read of a connection has room for this; most connections are idle ones with small heartbeats.
const READ_BYTES_MIN: usize = 4 << 10;
/// Busy connections read this much at a time.
const READ_BYTES_MAX: usize = 256 << 10;

/// An estimate of the memory of a request in flight, without its frame.
const REQUEST_BYTES: usize = 1 << 10;
/// The longest pause after each request of a connection that takes too much memory. It still gets its heartbeats through.
const TIGHT_PAUSE: Duration = Duration::from_millis(20);

/// Frames up to this size stay in the read buffer and bypass the input budget, so ordinary requests are never rejected.
const SMALL_FRAME_BYTES: usize = 16 << 10;

/// Longer than any frame that is meant as one: other protocols begin with letters, TLS with 0x16.
const MEANT_BYTES_MAX: u32 = 0x0fff_ffff;

/// After so many frames the answers and other connections have their turn, however fast the peer is. Handlers use up what tokio lets a task
/// do in one turn, and answers need some of that.
const STEPS_MAX: u64 = 32;

/// Why a connection stopped reading.
#[derive(Debug, thiserror::Error)]
enum End {
    #[error("closed by the peer")]
    Peer,
    #[error("closed locally")]
    Closed,
    #[error("the server is shutting down")]
    Drained,
    #[error("a request failed")]
    Failed,
    #[error("a large frame stopped making progress")]
    Stalled,
    #[error("{0}")]
    OverBudget(Exceeded),
    #[error("{0}")]
    Io(#[from] io::Error),
    #[error("{0}")]
    Frame(#[from] FrameError),
}

impl End {
    /// Returns why this side gives up the connection, unless that is routine or has been logged.
    fn reason(&self) -> Option<&'static str> {
        match self {
            Self::Peer | Self::Closed | Self::Drained | Self::Io(_) => None,
            Self::Frame(FrameError::Length {
                length: ..=MEANT_BYTES_MAX | wrong_port::HTTP2_PREFACE,
                ..
            }) => None,
            Self::Frame(_) => Some("the peer sent an invalid frame"),
            Self::Failed => Some("a request handler panicked"),
            Self::Stalled => Some("a large frame stopped making progress"),
            Self::OverBudget(_) => {
                Some("a frame exceeds the input budget, and its header is too large for a response")
            }
        }
    }
}

/// A socket that the kernel resets if the process dies, and that closes normally otherwise.
///
/// Java 4.9 clients fail their pending requests after a reset, but wait for their timeout after an orderly close.
struct ResetOnCrash(Stream);

impl ResetOnCrash {
    fn new(socket: Stream, is_enabled: bool) -> Self {
        let socket = Self(socket);
        socket.enable(is_enabled);
        socket
    }

    #[allow(deprecated, reason = "only a linger time above zero can block")]
    fn enable(&self, is_enabled: bool) {
        let _ = self.0.tcp().set_linger(is_enabled.then_some(Duration::ZERO));
    }
}

impl Drop for ResetOnCrash {
    fn drop(&mut self) {
        // A reset would discard the responses that the kernel has yet to send.
        self.enable(false);
    }
}

/// The socket of a new connection.
pub(in crate::remoting) enum Socket {
    /// Ready for frames.
    Connected(Stream),
    /// Its first bytes decide between TLS and plaintext.
    Accepted(TcpStream, Acceptor),
}

impl Socket {
    /// Returns the stream and the input that has been read: a PROXY header, if any, and the start of the frames.
    async fn establish(self) -> io::Result<(Stream, BytesMut)> {
        match self {
            Self::Connected(stream) => Ok((stream, BytesMut::new())),
            Self::Accepted(socket, acceptor) => proxy::accept(socket, &acceptor).await,
        }
    }

    /// Establishes a connection for another protocol. Applies and removes a PROXY header.
    pub(in crate::remoting) async fn establish_for(
        self,
        connection: &Connection,
        limits: &Limits,
    ) -> io::Result<(Stream, BytesMut)> {
        let (stream, mut input) = self.establish().await?;
        connection.0.is_tls.store(stream.is_tls(), Ordering::Relaxed);
        let client = proxy::take(&mut input).and_then(|header| proxy::client(&header));
        if let Some(client) = client {
            let _ = connection.0.client.set((client, limits.trusts_proxy));
        }
        Ok((stream, input))
    }
}

/// Runs a connection to its end. When `drain` resolves no more requests are read, those under way are answered, within
/// limits, and the connection is closed.
pub(in crate::remoting) async fn drive<S: Service>(
    socket: Socket,
    connection: Connection,
    service: Arc<S>,
    limits: Limits,
    drain: impl Future<Output = ()>,
) {
    debug!("connection opened");
    let mut drain = pin!(drain);
    let told = Told { service: Arc::clone(&service), connection: connection.clone() };
    let established = tokio::select! {
        biased;
        established = tokio::time::timeout(limits.idle, socket.establish()) => established,
        () = connection.closed() => return,
        () = drain.as_mut() => return,
    };
    let Ok(Ok((stream, buf))) = established else { return };
    connection.0.is_tls.store(stream.is_tls(), Ordering::Relaxed);
    let mut socket = ResetOnCrash::new(stream, limits.resets_on_crash);
    let (read_half, write_half) = socket.0.split();
    // Dropped before the socket, so the service has forgotten the connection when the peer sees it close.
    let _told = told;
    let coming = Coming::default();
    let has_more = AtomicBool::new(false);
    let reader = Reader {
        socket: read_half,
        buf,
        is_large: false,
        buf_memory: Arc::default(),
        room: READ_BYTES_MIN,
        is_begun: false,
        connection: &connection,
        service: &*service,
        limits: &limits,
        coming: &coming,
        has_more: &has_more,
    };
    let mut reading = pin!(read(reader, drain).fuse());
    let mut writing = pin!(writer::run(write_half, &connection, &coming).fuse());
    poll_fn(|context| {
        loop {
            let _ = reading.as_mut().poll(context);
            let _ = writing.as_mut().poll(context);
            if reading.is_terminated() && writing.is_terminated() {
                return Poll::Ready(());
            }
            if !has_more.swap(false, Ordering::Relaxed) {
                return Poll::Pending;
            }
        }
    })
    .await;
}

async fn read<S: Service>(reader: Reader<'_, S>, drain: impl Future<Output = ()>) {
    let (connection, limits, service) = (reader.connection, reader.limits, reader.service);
    let drain = pin!(drain);
    let end = tokio::select! {
        end = reader.run(drain) => end,
        end = close_when_idle(connection, limits) => end,
    };
    debug!(%end, "closing a connection");
    if let End::Io(error) = &end
        && connection.received_bytes() == 0
        && let Some(rejection) = tls::rejection(error)
    {
        let _ = connection.0.rejection.set(rejection);
    }
    if let End::Frame(FrameError::Length { length: wrong_port::HTTP2_PREFACE, .. }) = end {
        wrong_port::grpc_client(connection, &service.remedy_for_grpc_client());
    }
    if let End::Frame(FrameError::Length { length: bytes @ ..=MEANT_BYTES_MAX, max }) = end {
        warn!(
            peer = %connection.peer(),
            bytes,
            max,
            "closing a connection: a frame exceeds the size limit; {}",
            service.remedy_for_large_frame()
        );
    }
    if matches!(end, End::Drained) {
        let answered = async {
            while connection.under_way() > 0 {
                connection.0.drained.notified().await;
            }
        };
        let _ = tokio::time::timeout(limits.drain, answered).await;
        connection.finish();
        let _ = tokio::time::timeout(limits.drain, connection.closed()).await;
    }
    match end.reason() {
        Some(reason) => connection.close_because(reason),
        None => connection.close(),
    }
}

/// Tells the service of the end, also if a handler panics.
struct Told<S: Service> {
    service: Arc<S>,
    connection: Connection,
}

impl<S: Service> Drop for Told<S> {
    fn drop(&mut self) {
        self.connection.close();
        self.service.closed(&self.connection);
    }
}

/// Closes the connection when nothing moved on it for `limits.idle`, to within a quarter more. Does not resolve by itself: the
/// reader, which may be within a handler, sees the end at its next step.
async fn close_when_idle(connection: &Connection, limits: &Limits) -> End {
    let mut seen = connection.moved_bytes();
    let mut quiet = 0;
    while quiet < 4 {
        tokio::time::sleep(limits.idle / 4).await;
        let moved = connection.moved_bytes();
        quiet = if moved == seen { quiet + 1 } else { 0 };
        seen = moved;
    }
    if limits.is_server() {
        connection.close_because("it has been idle for too long");
    } else {
        debug!("closing an idle connection");
        connection.close();
    }
    std::future::pending().await
}

struct Reader<'a, S> {
    socket: ReadHalf<'a>,
    buf: BytesMut,
    /// The memory of `buf` may be more than most connections need.
    is_large: bool,
    /// For the allocation of `buf`. The requests that were cut from it share the charge.
    buf_memory: Arc<Charge>,
    /// Bytes to make room for before the next read; grows while the peer fills it.
    room: usize,
    /// The first frame has begun: no header of a proxy can come any more.
    is_begun: bool,
    connection: &'a Connection,
    service: &'a S,
    limits: &'a Limits,
    coming: &'a Coming,
    /// Set when the reader gives the writer its turn and wants the next one itself.
    has_more: &'a AtomicBool,
}

impl<S: Service> Reader<'_, S> {
    async fn run(mut self, mut drain: Pin<&mut impl Future<Output = ()>>) -> End {
        for steps in 1_u64.. {
            if let Err(end) = self.step(drain.as_mut()).await {
                return end;
            }
            if steps % STEPS_MAX == 0 {
                tokio::task::yield_now().await;
            }
        }
        unreachable!("nobody sends so much")
    }

    /// Takes the next frame, or reads more of it.
    async fn step(&mut self, mut drain: Pin<&mut impl Future<Output = ()>>) -> Result<(), End> {
        if !self.is_begun && !self.begin() {
            return self.read(drain).await;
        }
        let total = frame::total_length(&self.buf, self.limits.frame_bytes_max)?;
        let (command, header_reservation) = match (total, self.limits.budget) {
            (Some(total), Some(budget)) if total > SMALL_FRAME_BYTES => {
                match self.read_large(total, budget, drain.as_mut()).await? {
                    Some((command, reservation)) => (Some(command), reservation),
                    None => return self.wait_for_room(drain).await,
                }
            }
            _ => (frame::decode(&mut self.buf, self.limits.frame_bytes_max)?, None),
        };
        match command {
            Some(command) if command.is_response() => {
                self.connection.take_answer(command);
                Ok(())
            }
            Some(request) => {
                let asked = Asked::of(&request);
                let called = AssertUnwindSafe(self.service.call(self.connection, request)).catch_unwind();
                // The hook has told where.
                match (called.await.map_err(|_| End::Failed)?, header_reservation) {
                    (Answer::Now(answer), _released) => self.connection.answer(&asked, answer),
                    (Answer::Never, _released) => {}
                    (Answer::Later(mut answer), reservation) => {
                        if let Some(reservation) = reservation {
                            answer = Box::pin(answer.inspect(move |_| drop(reservation)));
                        }
                        self.connection.0.under_way.fetch_add(1, Ordering::Relaxed);
                        let memory =
                            (backlog::charge(self.connection, REQUEST_BYTES), Arc::clone(&self.buf_memory));
                        self.coming.push(Later { asked, answer, memory });
                    }
                }
                self.wait_for_room(drain).await
            }
            None => {
                self.let_write().await;
                self.read(drain).await
            }
        }
    }

    /// Takes off what a proxy has put before the first frame; false if more has to arrive.
    fn begin(&mut self) -> bool {
        let Some(header) = proxy::take(&mut self.buf) else { return false };
        if let Some(client) = proxy::client(&header) {
            let _ = self.connection.0.client.set((client, self.limits.trusts_proxy));
        }
        self.is_begun = true;
        true
    }

    /// Lets the writer answer what was read, before more is.
    async fn let_write(&self) {
        let mut is_written = false;
        poll_fn(|_| {
            if std::mem::replace(&mut is_written, true) {
                return Poll::Ready(());
            }
            self.has_more.store(true, Ordering::Relaxed);
            Poll::Pending
        })
        .await;
    }

    async fn read(&mut self, drain: Pin<&mut impl Future<Output = ()>>) -> Result<(), End> {
        self.make_room();
        self.receive(drain).await
    }

    fn make_room(&mut self) {
        let room_max = self.anonymous_budget().map_or(READ_BYTES_MAX, |_| AnonymousBudget::READ_BYTES_MAX);
        let mut room = self.room.min(room_max);
        if !pool::has_spare() {
            room = READ_BYTES_MIN;
            self.is_large |= self.buf_memory.bytes() > 2 * READ_BYTES_MIN;
        }
        if let Some(charge) = make_room(&mut self.buf, room, &mut self.is_large, &self.connection.0.memory) {
            self.buf_memory = Arc::new(charge);
            backlog::enforce(self.connection);
        }
    }

    /// Returns the limits that apply because the connection has not authenticated.
    fn anonymous_budget(&self) -> Option<AnonymousBudget> {
        self.limits.anonymous.filter(|_| !self.connection.is_authenticated())
    }

    /// Reads once into the buffer's spare capacity, at most one slice. Cancel safe.
    async fn receive(&mut self, drain: Pin<&mut impl Future<Output = ()>>) -> Result<(), End> {
        let room = self.buf.capacity() - self.buf.len();
        let mut slice = BufMut::limit(&mut self.buf, SLICE_BYTES);
        let read = tokio::select! {
            biased;
            () = self.connection.closed() => return Err(End::Closed),
            () = drain => return Err(End::Drained),
            read = self.socket.read_buf(&mut slice) => read?,
        };
        if read == 0 {
            return Err(End::Peer);
        }
        self.connection.0.received_bytes.fetch_add(u64::try_from(read).unwrap_or(0), Ordering::Relaxed);
        self.room = match read {
            full if full == room.min(SLICE_BYTES) => (self.room * 2).min(READ_BYTES_MAX),
            little if little < self.room / 4 => (self.room / 2).max(READ_BYTES_MIN),
            _ => self.room,
        };
        Ok(())
    }

    /// Holds the next request back while too many are under way or too many answers wait to be written.
    async fn wait_for_room(&mut self, mut drain: Pin<&mut impl Future<Output = ()>>) -> Result<(), End> {
        let (inflight_max, outbound_bytes_max) = match self.anonymous_budget() {
            Some(_) => (AnonymousBudget::INFLIGHT_MAX, AnonymousBudget::OUTBOUND_BYTES_MAX),
            None => (self.limits.inflight_max, self.limits.outbound_bytes_max / 2),
        };
        if self.limits.is_server() && backlog::is_tight(self.connection, 0) {
            backlog::enforce(self.connection);
            // Boxed because the future is large and rarely needed.
            let _ = Box::pin(tokio::time::timeout(TIGHT_PAUSE, self.connection.0.drained.notified())).await;
        }
        while self.connection.slots_used() >= inflight_max
            || self.connection.outbox().bytes() > outbound_bytes_max
        {
            tokio::select! {
                () = self.connection.0.drained.notified() => {}
                () = self.connection.closed() => return Err(End::Closed),
                () = drain.as_mut() => return Err(End::Drained),
            }
        }
        Ok(())
    }
}

/// Makes room for the next read. What a large frame took is given back when nothing is left in it, so that it does not cost memory for as
/// long as its connection lives. Returns the charge for a new allocation.
fn make_room(buf: &mut BytesMut, room: usize, is_large: &mut bool, account: &Account) -> Option<Charge> {
    if buf.is_empty() && std::mem::take(is_large) {
        *buf = BytesMut::new();
    }
    // The capacity does not tell: behind a frame that was taken off it is that of the rest.
    *is_large |= buf.len() + room > READ_BYTES_MAX;
    // Requests in flight keep the allocation alive, so its rest is used first.
    if buf.try_reclaim(room) || buf.capacity() - buf.len() >= room / 2 {
        return None;
    }
    let mut new = BytesMut::with_capacity(buf.len() + room.max(buf.len()));
    new.extend_from_slice(buf);
    *buf = new;
    Some(account.charge(buf.capacity()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_memory_of_a_large_frame_is_given_back() {
        let (mut buf, mut is_large) = (BytesMut::new(), false);
        while buf.len() < 4 << 20 {
            make_room(&mut buf, READ_BYTES_MAX, &mut is_large, &Account::default());
            buf.resize(buf.len() + READ_BYTES_MAX, 0);
        }
        buf.clear();
        make_room(&mut buf, READ_BYTES_MIN, &mut is_large, &Account::default());
        assert!(buf.capacity() <= READ_BYTES_MAX, "{}", buf.capacity());
    }
}
