//! Passes file descriptors to another process over a Unix socket.

use std::fs::File;
use std::io::{self, IoSlice, IoSliceMut, Read as _};
use std::mem::MaybeUninit;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::os::unix::fs::FileExt as _;

use rustix::net::{
    RecvAncillaryBuffer, RecvAncillaryMessage, RecvFlags, SendAncillaryBuffer, SendAncillaryMessage,
    SendFlags, recvmsg, sendmsg,
};

/// Room for the two descriptors that a message may have.
const CONTROL_BYTES: usize = rustix::cmsg_space!(ScmRights(2));
#[cfg(target_os = "linux")]
const FLAGS: (SendFlags, RecvFlags) = (SendFlags::NOSIGNAL, RecvFlags::CMSG_CLOEXEC);
#[cfg(not(target_os = "linux"))]
const FLAGS: (SendFlags, RecvFlags) = (SendFlags::empty(), RecvFlags::empty());

/// Sends a datagram, or one byte of a stream, with up to two descriptors.
pub fn send(socket: impl AsFd, message: &[u8], descriptors: &[BorrowedFd<'_>]) -> io::Result<()> {
    let mut space = [MaybeUninit::uninit(); CONTROL_BYTES];
    let mut control = SendAncillaryBuffer::new(&mut space);
    if !descriptors.is_empty() && !control.push(SendAncillaryMessage::ScmRights(descriptors)) {
        return Err(io::Error::other("too many descriptors for one message"));
    }
    sendmsg(socket, &[IoSlice::new(message)], &mut control, FLAGS.0)?;
    Ok(())
}

/// Receives one byte and its descriptors. The end of the stream is an error.
pub fn receive(socket: impl AsFd) -> io::Result<(u8, Vec<OwnedFd>)> {
    let (mut byte, mut space) = ([0], [MaybeUninit::uninit(); CONTROL_BYTES]);
    let mut control = RecvAncillaryBuffer::new(&mut space);
    if recvmsg(socket, &mut [IoSliceMut::new(&mut byte)], &mut control, FLAGS.1)?.bytes == 0 {
        return Err(io::Error::new(io::ErrorKind::UnexpectedEof, "the other process closed the connection"));
    }
    let mut descriptors = Vec::new();
    for message in control.drain() {
        if let RecvAncillaryMessage::ScmRights(rights) = message {
            descriptors.extend(rights);
        }
    }
    Ok((byte[0], descriptors))
}

/// Returns an anonymous file in memory with this content.
pub fn to_memory_file(content: &[u8]) -> io::Result<OwnedFd> {
    let file = super::portable::memory_file()?;
    file.write_all_at(content, 0)?;
    Ok(file.into())
}

/// Returns the content of a file from [`to_memory_file`].
pub fn from_memory_file(file: OwnedFd) -> io::Result<Vec<u8>> {
    let mut content = Vec::new();
    File::from(file).read_to_end(&mut content)?;
    Ok(content)
}
