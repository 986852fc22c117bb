//! A TCP connection with or without TLS.

use std::io::{self, IoSlice};
use std::pin::{Pin, pin};
use std::task::{Context, Poll, ready};

use bytes::{Buf, BytesMut};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, ReadBuf};
use tokio::net::{TcpStream, tcp};
use tokio_rustls::TlsStream;

use super::Blocking;

/// Ciphertext per system call. rustls itself reads only 4 KiB at a time.
const READ_BYTES: usize = 64 << 10;

/// A connection, or one half of it. TLS buffers output, so a writer must flush before it waits.
#[derive(Debug)]
pub enum Stream<P = TcpStream, T = Box<Session>> {
    Plain(P),
    Tls(T),
}

pub(crate) type ReadHalf<'a> = Stream<tcp::ReadHalf<'a>, tokio::io::ReadHalf<&'a mut Session>>;
pub(crate) type WriteHalf<'a> = Stream<tcp::WriteHalf<'a>, tokio::io::WriteHalf<&'a mut Session>>;

/// Evaluates an expression for either variant, with `$inner` pinned.
macro_rules! either {
    ($stream:expr, $inner:ident => $call:expr) => {
        match $stream.get_mut() {
            Stream::Plain(inner) => {
                let $inner = Pin::new(inner);
                $call
            }
            Stream::Tls(inner) => {
                let $inner = Pin::new(inner);
                $call
            }
        }
    };
}

impl Stream {
    pub(super) fn of_session(tls: impl Into<TlsStream<Transport>>) -> Self {
        Self::Tls(Box::new(Session { tls: tls.into(), error: None }))
    }

    /// Returns the socket, for its addresses and options.
    pub fn tcp(&self) -> &TcpStream {
        match self {
            Self::Plain(socket) => socket,
            Self::Tls(session) => &session.tls.get_ref().0.socket,
        }
    }

    pub fn is_tls(&self) -> bool {
        matches!(self, Self::Tls(_))
    }

    /// Returns a value that only the two ends of this TLS session share (RFC 9266), or `None` for plaintext.
    pub fn channel_binding(&self) -> Option<[u8; 32]> {
        const LABEL: &[u8] = b"EXPORTER-Channel-Binding";
        let Self::Tls(session) = self else { return None };
        match &session.tls {
            TlsStream::Client(tls) => tls.get_ref().1.export_keying_material([0; 32], LABEL, Some(&[])).ok(),
            TlsStream::Server(tls) => tls.get_ref().1.export_keying_material([0; 32], LABEL, Some(&[])).ok(),
        }
    }

    /// Converts a stream whose output has been flushed, for use outside the runtime.
    pub fn into_blocking(self) -> io::Result<Blocking> {
        let session = match self {
            Self::Plain(socket) => return Blocking::new(socket, None),
            Self::Tls(session) => *session,
        };
        let (Transport { socket, input }, state) = match (session.error, session.tls) {
            (Some(error), _) => return Err(error),
            (None, TlsStream::Client(tls)) => {
                let (transport, state) = tls.into_inner();
                (transport, rustls::Connection::from(state))
            }
            (None, TlsStream::Server(tls)) => {
                let (transport, state) = tls.into_inner();
                (transport, rustls::Connection::from(state))
            }
        };
        Blocking::new(socket, Some((state, input)))
    }

    /// Splits the stream. Plaintext halves take no lock.
    pub fn split(&mut self) -> (ReadHalf<'_>, WriteHalf<'_>) {
        match self {
            Self::Plain(socket) => {
                let (read, write) = socket.split();
                (Stream::Plain(read), Stream::Plain(write))
            }
            Self::Tls(session) => {
                let (read, write) = tokio::io::split(&mut **session);
                (Stream::Tls(read), Stream::Tls(write))
            }
        }
    }
}

impl<P: AsyncRead + Unpin, T: AsyncRead + Unpin> AsyncRead for Stream<P, T> {
    fn poll_read(self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        either!(self, inner => inner.poll_read(cx, buf))
    }
}

impl<P: AsyncWrite + Unpin, T: AsyncWrite + Unpin> AsyncWrite for Stream<P, T> {
    fn poll_write(self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &[u8]) -> Poll<io::Result<usize>> {
        either!(self, inner => inner.poll_write(cx, buf))
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bufs: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        either!(self, inner => inner.poll_write_vectored(cx, bufs))
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        either!(self, inner => inner.poll_flush(cx))
    }

    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        either!(self, inner => inner.poll_shutdown(cx))
    }
}

/// Implements `AsyncWrite` by delegating to a field.
macro_rules! write_to {
    ($type:ty, $field:ident) => {
        impl AsyncWrite for $type {
            fn poll_write(self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &[u8]) -> Poll<io::Result<usize>> {
                Pin::new(&mut self.get_mut().$field).poll_write(cx, buf)
            }

            fn poll_write_vectored(
                self: Pin<&mut Self>,
                cx: &mut Context<'_>,
                bufs: &[IoSlice<'_>],
            ) -> Poll<io::Result<usize>> {
                Pin::new(&mut self.get_mut().$field).poll_write_vectored(cx, bufs)
            }

            fn is_write_vectored(&self) -> bool {
                true
            }

            fn poll_flush(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
                Pin::new(&mut self.get_mut().$field).poll_flush(cx)
            }

            fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
                Pin::new(&mut self.get_mut().$field).poll_shutdown(cx)
            }
        }
    };
}

/// An established TLS session.
#[derive(Debug)]
pub struct Session {
    tls: TlsStream<Transport>,
    /// An error that followed data in the same read. The next read returns it.
    error: Option<io::Error>,
}

write_to!(Session, tls);

impl AsyncRead for Session {
    /// Returns all records that have arrived, not only the first, so that their requests are processed as a batch.
    fn poll_read(self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let (this, start) = (self.get_mut(), buf.filled().len());
        if let Some(error) = this.error.take() {
            return Poll::Ready(Err(error));
        }
        while buf.remaining() > 0 {
            let before = buf.filled().len();
            match Pin::new(&mut this.tls).poll_read(cx, buf) {
                Poll::Ready(Ok(())) if buf.filled().len() > before => continue,
                other if before == start => return other,
                Poll::Ready(Err(error)) => this.error = Some(error),
                Poll::Ready(Ok(())) | Poll::Pending => {}
            }
            break;
        }
        Poll::Ready(Ok(()))
    }
}

/// The socket below TLS, with a read buffer that an idle connection does not keep.
#[derive(Debug)]
pub(super) struct Transport {
    pub(super) socket: TcpStream,
    pub(super) input: BytesMut,
}

write_to!(Transport, socket);

impl AsyncRead for Transport {
    fn poll_read(self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        if this.input.is_empty() {
            ready!(this.socket.poll_read_ready(cx))?;
            let mut input = BytesMut::with_capacity(READ_BYTES);
            ready!(pin!(this.socket.read_buf(&mut input)).poll(cx))?;
            this.input = input;
        }
        let length = this.input.len().min(buf.remaining());
        buf.put_slice(&this.input[..length]);
        this.input.advance(length);
        if this.input.is_empty() {
            this.input = BytesMut::new();
        }
        Poll::Ready(Ok(()))
    }
}
