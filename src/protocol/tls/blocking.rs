//! An established connection, with or without TLS, for threads that block on it.

use std::io::{self, IoSlice, Read, Write};
use std::net::TcpStream;
use std::sync::Mutex;

use bytes::{Buf, BytesMut};
use quorate_base::env::lock;

/// Ciphertext per system call.
const READ_BYTES_MIN: usize = 1 << 10;
const READ_BYTES_MAX: usize = 256 << 10;

/// One thread may read while another one writes. The timeouts and the shutdown of [`Blocking::socket`] apply to both.
#[derive(Debug)]
pub struct Blocking {
    socket: TcpStream,
    tls: Option<Box<Session>>,
}

#[derive(Debug)]
struct Session {
    /// Ciphertext that `state` has not taken yet. Locked first, and during a whole read.
    input: Mutex<BytesMut>,
    /// Ciphertext for the socket. Locked first, and during a whole write, because records must keep their order.
    output: Mutex<Vec<u8>>,
    /// Never locked while the socket blocks.
    state: Mutex<rustls::Connection>,
}

impl Blocking {
    /// `tls` has the session, and the ciphertext that was read ahead of it.
    pub(super) fn new(
        socket: tokio::net::TcpStream,
        tls: Option<(rustls::Connection, BytesMut)>,
    ) -> io::Result<Self> {
        let socket = socket.into_std()?;
        socket.set_nonblocking(false)?;
        let tls = tls.map(|(state, input)| {
            Box::new(Session { input: Mutex::new(input), output: Mutex::default(), state: Mutex::new(state) })
        });
        Ok(Self { socket, tls })
    }

    pub fn socket(&self) -> &TcpStream {
        &self.socket
    }

    pub fn is_tls(&self) -> bool {
        self.tls.is_some()
    }
}

impl Session {
    /// Decrypts as much of `input` as fits into `buf`, so that the caller processes it as one batch. Returns `None` if it needs more.
    fn decrypt(&self, input: &mut BytesMut, buf: &mut [u8]) -> io::Result<Option<usize>> {
        let (mut state, mut filled) = (lock(&self.state), 0);
        while filled < buf.len() {
            match state.reader().read(&mut buf[filled..]) {
                Ok(0) => break,
                Ok(read) => filled += read,
                Err(error) if error.kind() != io::ErrorKind::WouldBlock => return Err(error),
                Err(_) if input.is_empty() => return Ok((filled > 0).then_some(filled)),
                Err(_) => {
                    let taken = state.read_tls(&mut &input[..])?;
                    input.advance(taken);
                    state
                        .process_new_packets()
                        .map_err(|error| io::Error::new(io::ErrorKind::InvalidData, error))?;
                }
            }
        }
        Ok(Some(filled))
    }
}

impl Read for &Blocking {
    /// The end of the TCP stream is an ordinary end, so the protocol must delimit its own messages.
    fn read(&mut self, buf: &mut [u8]) -> io::Result<usize> {
        let Some(tls) = &self.tls else { return (&self.socket).read(buf) };
        let mut input = lock(&tls.input);
        loop {
            if let Some(read) = tls.decrypt(&mut input, buf)? {
                return Ok(read);
            }
            // A reader of a few bytes does not pay for clearing a large buffer.
            input.resize(buf.len().clamp(READ_BYTES_MIN, READ_BYTES_MAX), 0);
            let read = (&self.socket).read(&mut input);
            input.truncate(*read.as_ref().unwrap_or(&0));
            if read? == 0 {
                return Ok(0);
            }
        }
    }
}

impl Write for &Blocking {
    fn write(&mut self, buf: &[u8]) -> io::Result<usize> {
        self.write_vectored(&[IoSlice::new(buf)])
    }

    /// After an error, a TLS connection must be closed.
    fn write_vectored(&mut self, bufs: &[IoSlice<'_>]) -> io::Result<usize> {
        let Some(tls) = &self.tls else { return (&self.socket).write_vectored(bufs) };
        let mut output = lock(&tls.output);
        output.clear();
        let mut state = lock(&tls.state);
        let written = state.writer().write_vectored(bufs)?;
        while state.wants_write() {
            state.write_tls(&mut *output)?;
        }
        drop(state);
        (&self.socket).write_all(&output).map(|()| written)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
