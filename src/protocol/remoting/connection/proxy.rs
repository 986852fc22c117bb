//! The header that a proxy puts before the first frame to say who has connected to it: HAProxy's PROXY protocol, versions 1 and 2.
//!
//! Whoever connects may send one, as with RocketMQ's `NettyRemotingServer.HandshakeHandler`. A server with authentication believes
//! only those of `trustedProxies`.

use std::io;
use std::net::{IpAddr, SocketAddr};

use bytes::BytesMut;
use tokio::io::AsyncReadExt;
use tokio::net::TcpStream;

use crate::tls::{Acceptor, Stream};

const TEXT: &[u8] = b"PROXY ";
/// Longest header that is text, its end included.
const TEXT_MAX: usize = 107;
const SIGNATURE: &[u8] = b"\r\n\r\n\0\r\nQUIT\n";
/// Bytes of a binary header before its addresses: signature, version and command, kind of addresses, length of what follows.
const BINARY_HEAD: usize = 16;

/// Room for a header and the start of a frame.
const READ_BYTES: usize = 4 << 10;

/// Reads past the header, which precedes a TLS handshake, and lets `acceptor` take the connection. Returns the stream and
/// the input so far: the header, if any, and the start of the plaintext.
pub async fn accept(mut socket: TcpStream, acceptor: &Acceptor) -> io::Result<(Stream, BytesMut)> {
    let mut input = BytesMut::new();
    let mut rest = loop {
        if let Some(length) = length(&input).filter(|length| *length < input.len()) {
            break input.split_off(length);
        }
        input.reserve(READ_BYTES);
        if socket.read_buf(&mut input).await? == 0 {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
    };
    let stream = acceptor.accept_after(socket, &mut rest).await?;
    input.unsplit(rest);
    Ok((stream, input))
}

/// Returns the version 1 header for a connection to `server` on behalf of `client`.
pub fn header(client: SocketAddr, server: SocketAddr) -> String {
    let v6 = |ip| match ip {
        IpAddr::V4(ip) => ip.to_ipv6_mapped(),
        IpAddr::V6(ip) => ip,
    };
    let addresses = match (client.ip(), server.ip()) {
        (IpAddr::V4(client), IpAddr::V4(server)) => format!("TCP4 {client} {server}"),
        (client, server) => format!("TCP6 {} {}", v6(client), v6(server)),
    };
    format!("PROXY {addresses} {} {}\r\n", client.port(), server.port())
}

/// Takes the header off the front of `buf`; an empty one if there is none, `None` if more has to arrive first.
pub fn take(buf: &mut BytesMut) -> Option<BytesMut> {
    let length = length(buf)?;
    (length <= buf.len()).then(|| buf.split_to(length))
}

/// Returns the client that a header names. It names none if the proxy connects for itself.
pub fn client(header: &[u8]) -> Option<SocketAddr> {
    let (address, port): (IpAddr, u16) = if header.starts_with(TEXT) {
        let mut words = str::from_utf8(header).ok()?.split_ascii_whitespace().skip(1);
        words.next().filter(|kind| kind.starts_with("TCP"))?;
        (words.next()?.parse().ok()?, words.nth(1)?.parse().ok()?)
    } else {
        let port = |at: usize| Some(u16::from_be_bytes(*header.get(at..)?.first_chunk()?));
        let addresses = header.get(BINARY_HEAD..)?;
        match header.get(12..14)? {
            [0x21, 0x11] => (IpAddr::from(*addresses.first_chunk::<4>()?), port(24)?),
            [0x21, 0x21] => (IpAddr::from(*addresses.first_chunk::<16>()?), port(48)?),
            _ => return None,
        }
    };
    Some(SocketAddr::new(address.to_canonical(), port))
}

/// Returns the length of the header at the front of `buf`, 0 if there is none; `None` if more has to arrive to tell.
fn length(buf: &[u8]) -> Option<usize> {
    let begins_with = |known: &[u8]| buf.iter().zip(known).all(|(byte, known)| byte == known);
    if begins_with(TEXT) {
        let end = buf.iter().take(TEXT_MAX).position(|byte| *byte == b'\n');
        return end.map(|end| end + 1).or((buf.len() >= TEXT_MAX).then_some(0));
    }
    if begins_with(SIGNATURE) {
        let length = buf.get(14..)?.first_chunk()?;
        return Some(BINARY_HEAD + usize::from(u16::from_be_bytes(*length)));
    }
    Some(0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_header_names_the_client_and_is_taken_off_when_it_is_complete() {
        let binary = |kind: [u8; 2], addresses: &[u8]| {
            let length = u16::try_from(addresses.len()).unwrap().to_be_bytes();
            [SIGNATURE, &kind, &length, addresses].concat()
        };
        let v4 = [10_u8, 1, 2, 3, 10, 0, 0, 1, 0x12, 0x34, 0x2a, 0x9f];
        let v6 = [&[0_u8; 15][..], &[1], &[0; 16], &[0x12, 0x34, 0x2a, 0x9f], b"further fields"].concat();
        for (header, expected) in [
            (b"PROXY TCP4 10.1.2.3 10.0.0.1 4660 10911\r\n".to_vec(), Some("10.1.2.3:4660")),
            (b"PROXY TCP6 ::1 ::2 4660 10911\r\n".to_vec(), Some("[::1]:4660")),
            (b"PROXY UNKNOWN\r\n".to_vec(), None),
            (binary([0x21, 0x11], &v4), Some("10.1.2.3:4660")),
            (binary([0x21, 0x21], &v6), Some("[::1]:4660")),
            (binary([0x20, 0], &[]), None),
            (Vec::new(), None),
        ] {
            let frame = [0_u8, 0, 0, 1];
            let whole = [&header[..], &frame].concat();
            for cut in 0..header.len() {
                assert_eq!(take(&mut BytesMut::from(&whole[..cut])), None, "{cut} bytes of {header:?}");
            }
            let mut buf = BytesMut::from(&whole[..]);
            assert_eq!(take(&mut buf).unwrap(), header);
            assert_eq!(buf, frame[..]);
            assert_eq!(
                client(&header),
                expected.map(|address| address.parse::<SocketAddr>().unwrap()),
                "{header:?}"
            );
        }
    }

    #[test]
    fn what_is_no_header_stays() {
        for bytes in [[b'P'; 4].to_vec(), [TEXT, &[b'x'; TEXT_MAX]].concat(), b"\r\n\r\nGET".to_vec()] {
            let mut buf = BytesMut::from(&bytes[..]);
            assert!(take(&mut buf).unwrap().is_empty());
            assert_eq!(buf, bytes);
        }
    }
}
