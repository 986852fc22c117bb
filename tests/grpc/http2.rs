//! gRPC over HTTP/2 as proxies, probes and paused servers see it, at a broker and at a gateway.

use std::io::Write;

use bytes::Bytes;
use flate2::Compression;
use flate2::write::GzEncoder;
use hyper::Request;
use prost::Message;
use tempfile::TempDir;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use super::producer::message;
use crate::gateway::Gateway;
use crate::harness::grpc::Headers;
use crate::harness::grpc::pb::{self, Code};
use crate::harness::http2::Http2;
use crate::harness::{
    ChildProcess, PATIENCE, Peer, broker_port, free_port, start_broker, start_namesrv, update_topic, wait,
};

const DATA: u8 = 0;
const HEADERS: u8 = 1;
const RST_STREAM: u8 = 3;
const SETTINGS: u8 = 4;
const PING: u8 = 6;
const GOAWAY: u8 = 7;
const END_HEADERS: u8 = 4;
/// `POST http://a/` in HPACK.
const HEAD: &[u8] = &[0x83, 0x86, 0x84, 0x01, 1, b'a'];
const SERVING: [u8; 7] = [0, 0, 0, 0, 2, 8, 1];
const NOT_SERVING: [u8; 7] = [0, 0, 0, 0, 2, 8, 2];

struct Servers {
    /// The broker and the gateway, each with its gRPC address.
    ports: [(ChildProcess, String); 2],
    peer: Peer,
    _namesrv: ChildProcess,
    _folder: TempDir,
}

fn start() -> Servers {
    let (folder, port, grpc_port) = (tempfile::tempdir().unwrap(), broker_port(), free_port());
    let (_namesrv, namesrv) = start_namesrv(folder.path());
    let port_setting = format!("grpcServerPort={grpc_port}");
    let settings = [port_setting.as_str(), "mappedFileSizeCommitLog=16777216"];
    let broker = start_broker(namesrv, port, &folder.path().join("store"), &settings);
    let gateway = Gateway::start(&namesrv.to_string(), &["--leader-wait-ms", "20000"]);
    let ports = [(broker, format!("127.0.0.1:{grpc_port}")), (gateway.process, gateway.grpc_address)];
    Servers { ports, peer: Peer::new(format!("127.0.0.1:{port}")), _namesrv, _folder: folder }
}

fn frame(kind: u8, flags: u8, stream: u32, payload: &[u8]) -> Vec<u8> {
    let length = u32::try_from(payload.len()).unwrap().to_be_bytes();
    [&length[1..], &[kind, flags], &stream.to_be_bytes(), payload].concat()
}

/// Writes the frames at once, as a server finds them after a pause. Returns whether it still responds to a ping.
async fn survives(address: &str, frames: impl Iterator<Item = Vec<u8>>) -> bool {
    let mut bytes = [&b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"[..], &frame(SETTINGS, 0, 0, &[])].concat();
    bytes.extend(frames.flatten().chain(frame(PING, 0, 0, &[0; 8])));
    let mut socket = TcpStream::connect(address).await.unwrap();
    socket.write_all(&bytes).await.unwrap();
    let mut head = [0; 9];
    while socket.read_exact(&mut head).await.is_ok() && head[3] != GOAWAY {
        if head[3] == PING {
            return true;
        }
        let length = u32::from_be_bytes([0, head[0], head[1], head[2]]);
        socket.read_exact(&mut vec![0; length as usize]).await.unwrap();
    }
    false
}

#[tokio::test]
async fn cancelled_calls_keep_their_connection_and_an_exceeded_limit_is_logged() {
    let mut servers = start();
    for (process, address) in &mut servers.ports {
        let cancelled = (0..1000).map(|call| 2 * call + 1).flat_map(|stream| {
            [frame(HEADERS, END_HEADERS, stream, HEAD), frame(RST_STREAM, 0, stream, &[0, 0, 0, 8])]
        });
        assert!(survives(address, cancelled).await);

        let empty = std::iter::repeat_n(frame(DATA, 0, 1, &[]), 200);
        assert!(!survives(address, [frame(HEADERS, END_HEADERS, 1, HEAD)].into_iter().chain(empty)).await);
        process.wait_for_line("exceeded the HTTP/2 limit", PATIENCE);
    }
}

fn grpc_request(path: &str) -> hyper::http::request::Builder {
    Request::post(format!("http://broker{path}")).header("content-type", "application/grpc+proto")
}

async fn health(client: &Http2, message: &'static [u8]) -> hyper::Response<Vec<u8>> {
    client.exchange(grpc_request("/grpc.health.v1.Health/Check"), Bytes::from_static(message)).await
}

#[tokio::test]
async fn probes_get_the_readiness_and_other_protocols_an_http_error() {
    let servers = start();
    for (_, address) in &servers.ports {
        let client = Http2::open(address).await;
        wait("readiness", async || (health(&client, &[0; 5]).await.body() == &SERVING).then_some(())).await;
        assert_eq!(health(&client, b"\0\0\0\0\x03\x0a\x01x").await.headers()["grpc-status"], "5");
        let send = "http://broker/apache.rocketmq.v2.MessagingService/SendMessage";
        for (request, status) in [
            (Request::get("http://broker/readyz"), 415),
            (Request::post(send).header("content-type", "application/json"), 415),
            (Request::post(send).header("content-type", "application/grpc-web"), 415),
            (Request::get(send).header("content-type", "application/grpc"), 405),
        ] {
            assert_eq!(client.exchange(request, Bytes::new()).await.status(), status);
        }
    }
    let alone = Gateway::start(&format!("127.0.0.1:{}", free_port()), &[]);
    assert_eq!(health(&Http2::open(&alone.grpc_address).await, &[0; 5]).await.body(), &NOT_SERVING);
}

fn gzipped_send(body_bytes: usize) -> Bytes {
    let message = pb::Message { body: vec![b'x'; body_bytes].into(), ..message("T", "id") };
    let mut encoder = GzEncoder::new(Vec::new(), Compression::fast());
    encoder.write_all(&pb::SendMessageRequest { messages: vec![message] }.encode_to_vec()).unwrap();
    let compressed = encoder.finish().unwrap();
    [&[1][..], &u32::try_from(compressed.len()).unwrap().to_be_bytes(), &compressed].concat().into()
}

#[tokio::test]
async fn compressed_requests_are_served_within_the_size_limit() {
    let servers = start();
    servers.peer.ok(update_topic("T", 1, "")).await;
    let headers = Headers::of("client-1").with("grpc-encoding", "gzip");
    let oversized = gzipped_send(20 << 20);
    for (_, address) in &servers.ports {
        let client = Http2::open(address).await;
        for bytes in [10, 300_000] {
            let status = client.call("SendMessage", &headers, gzipped_send(bytes)).await.unwrap();
            assert_eq!(status.code(), Code::Ok, "{status:?}");
        }
        let status = client.call("SendMessage", &headers, oversized.clone()).await.unwrap();
        assert_eq!(status.code(), Code::MessageBodyTooLarge, "{status:?}");
        assert!(status.message.contains("after decompression"), "{status:?}");

        let snappy =
            grpc_request("/apache.rocketmq.v2.MessagingService/Heartbeat").header("grpc-encoding", "snappy");
        let response = client.exchange(snappy, Bytes::new()).await;
        assert_eq!(response.headers()["grpc-status"], "12");
        assert_eq!(response.headers()["grpc-accept-encoding"], "identity,deflate,gzip");
    }
    let sizes: Vec<_> = servers.peer.queue("T", 0).await.iter().map(|stored| stored.text().len()).collect();
    assert_eq!(sizes, [10, 300_000, 10, 300_000]);
}
