//! Passes a gateway's listeners and plaintext client connections to its successor on the same host.
//!
//! The descriptors travel over a Unix socket (`takeover`), or wait in systemd's file descriptor store. Each connection comes with
//! a memory file that holds its [`SessionState`].

pub(super) mod listeners;
pub(super) mod takeover;

use std::collections::HashMap;
use std::io;
use std::net::{TcpListener, TcpStream};
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};

use bytes::Bytes;
use prost::Message;
use quorate_base::env::{fd_passing, store_descriptors};
use rustix::fs::fstat;
#[cfg(target_os = "linux")]
use rustix::net::sockopt::socket_acceptconn;
use takeover::Channel;

/// What a successor needs to continue a session without pending requests. It may run another release, so tags never change.
#[derive(Message)]
pub(super) struct SessionState {
    /// Identifies the socket, because systemd returns descriptors in any order.
    #[prost(uint64, tag = "1")]
    pub(super) inode: u64,
    #[prost(string, tag = "2")]
    pub(super) group: String,
    #[prost(int64, tag = "3")]
    pub(super) broker_id: i64,
    /// The client's address, which may come from a PROXY header.
    #[prost(string, tag = "4")]
    pub(super) peer: String,
    #[prost(bool, tag = "5")]
    pub(super) is_authenticated: bool,
    #[prost(uint64, tag = "6")]
    pub(super) sequence: u64,
    /// The frames that register the client.
    #[prost(bytes = "bytes", repeated, tag = "7")]
    pub(super) heartbeats: Vec<Bytes>,
    /// Read from the socket, but not relayed.
    #[prost(bytes = "bytes", tag = "8")]
    pub(super) input: Bytes,
    /// Not yet written to the socket.
    #[prost(bytes = "bytes", tag = "9")]
    pub(super) output: Bytes,
}

/// Who receives the connections at shutdown.
#[derive(Debug)]
pub(super) enum Successor {
    Process(Channel),
    /// It passes them to the unit's next process, or closes them if the unit stops.
    Systemd,
}

impl Successor {
    pub(super) async fn pass(&self, socket: BorrowedFd<'_>, state: SessionState) -> io::Result<()> {
        let state = SessionState { inode: fstat(socket)?.st_ino, ..state };
        let file = fd_passing::to_memory_file(&state.encode_to_vec())?;
        let descriptors = [socket, file.as_fd()];
        match self {
            Self::Process(channel) => channel.send(&descriptors).await,
            Self::Systemd => store_descriptors(&descriptors),
        }
    }
}

/// The descriptors of a predecessor, by kind.
pub(super) struct Inherited {
    pub(super) listeners: Vec<TcpListener>,
    pub(super) connections: Vec<(TcpStream, SessionState)>,
}

impl Inherited {
    /// Closes a connection whose state is missing, so that its client reconnects.
    pub(super) fn sort(descriptors: Vec<OwnedFd>) -> Self {
        let (mut listeners, mut sockets, mut states) = (Vec::new(), HashMap::new(), Vec::new());
        for descriptor in descriptors {
            match socket_acceptconn(&descriptor) {
                Ok(true) => listeners.push(descriptor.into()),
                Ok(false) => sockets.extend(fstat(&descriptor).map(|stat| (stat.st_ino, descriptor))),
                Err(_) => states.extend(fd_passing::from_memory_file(descriptor)),
            }
        }
        let connections = states.into_iter().filter_map(|bytes| {
            let state = SessionState::decode(Bytes::from(bytes)).ok()?;
            Some((TcpStream::from(sockets.remove(&state.inode)?), state))
        });
        Self { listeners, connections: connections.collect() }
    }
}

/// Only Linux passes descriptors to a gateway.
#[cfg(not(target_os = "linux"))]
fn socket_acceptconn(_: &OwnedFd) -> io::Result<bool> {
    Err(io::ErrorKind::Unsupported.into())
}
