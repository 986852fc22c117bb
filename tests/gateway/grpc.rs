//! gRPC calls through a gateway, in front of scripted replicas.

use std::time::Duration;

use bytes::{Buf, BufMut, Bytes, BytesMut};
use futures_util::{StreamExt, stream};
use h2::server::SendResponse;
use h2::{RecvStream, SendStream};
use hyper::{HeaderMap, Request, Response};
use prost::Message;
use tokio::io::{AsyncBufReadExt, BufReader};
use tokio::net::TcpListener;
use tokio::sync::{mpsc, watch};
use tokio::task::{JoinHandle, JoinSet};
use tokio::time::timeout;

use super::Gateway;
use super::memory::buffered;
use super::mock::{GROUP, Mock, MockGroup};
use crate::harness::grpc::pb::receive_message_response::Content;
use crate::harness::grpc::pb::telemetry_command::Command;
use crate::harness::grpc::pb::{self, Code};
use crate::harness::grpc::{Client, Headers, code};
use crate::harness::http::get;
use crate::harness::http2::framed;
use crate::harness::{PATIENCE, free_port, spawn, wait};

const SEND_ID: &str = "x-quorate-send-id";
const REPLAY_MS: &str = "x-quorate-replay-ms";

/// The gRPC port of a scripted replica.
struct Port {
    calls: mpsc::UnboundedReceiver<Call>,
    server: JoinHandle<()>,
    /// While it is true, connections stay open but carry nothing.
    is_cut: watch::Sender<bool>,
}

/// A call that has arrived at a [`Port`].
struct Call {
    request: Request<RecvStream>,
    input: BytesMut,
    response: SendResponse<Bytes>,
    output: Option<SendStream<Bytes>>,
}

impl Port {
    async fn open(port: u16) -> Self {
        let listener = TcpListener::bind(("127.0.0.1", port)).await.unwrap();
        let (sender, calls) = mpsc::unbounded_channel();
        let (is_cut, cuts) = watch::channel(false);
        let server = spawn(async move {
            let mut connections = JoinSet::new();
            loop {
                let (mut socket, sender) =
                    (BufReader::new(listener.accept().await.unwrap().0), sender.clone());
                let serve = async move {
                    socket.read_line(&mut String::new()).await.expect("a PROXY header");
                    let mut connection = h2::server::handshake(socket).await.unwrap();
                    while let Some(Ok((request, response))) = connection.accept().await {
                        let _ = sender.send(Call { request, input: BytesMut::new(), response, output: None });
                    }
                };
                let mut cuts = cuts.clone();
                connections.spawn(async move {
                    let mut serve = std::pin::pin!(serve);
                    while cuts.wait_for(|is_cut| !is_cut).await.is_ok() {
                        tokio::select! {
                            biased;
                            _ = cuts.changed() => {}
                            () = &mut serve => return,
                        }
                    }
                });
            }
        });
        Self { calls, server, is_cut }
    }

    /// Returns the next call, which must have this method.
    async fn expect(&mut self, method: &str) -> Call {
        let call = timeout(PATIENCE, self.calls.recv()).await.expect("a call in time").unwrap();
        assert_eq!(call.request.uri().path().rsplit('/').next(), Some(method));
        call
    }
}

impl Call {
    fn header(&self, name: &str) -> Option<&str> {
        self.request.headers().get(name).map(|value| value.to_str().unwrap())
    }

    async fn read<T: Message + Default>(&mut self) -> T {
        while self.input.len() < 5 || self.input.len() < 5 + (&self.input[1..]).get_u32() as usize {
            let body = self.request.body_mut();
            let chunk = timeout(PATIENCE, body.data()).await.expect("a message in time").unwrap().unwrap();
            body.flow_control().release_capacity(chunk.len()).unwrap();
            self.input.put(chunk);
        }
        self.input.advance(1);
        let length = self.input.get_u32() as usize;
        T::decode(self.input.split_to(length)).unwrap()
    }

    fn write_bytes(&mut self, bytes: Bytes) {
        let head = Response::builder().header("content-type", "application/grpc").body(()).unwrap();
        // The gateway may have abandoned the call.
        self.output = self.output.take().or_else(|| self.response.send_response(head, false).ok());
        let _ = self.output.as_mut().map(|output| output.send_data(bytes, false));
    }

    fn write(&mut self, message: &impl Message) {
        self.write_bytes(framed(message));
    }

    fn end(&mut self, grpc_status: &str) {
        let mut trailers = HeaderMap::new();
        trailers.insert("grpc-status", grpc_status.parse().unwrap());
        let _ = self.output.as_mut().map(|output| output.send_trailers(trailers));
    }

    /// All response types have their status in field 1.
    fn respond(&mut self, code: Code) {
        self.write(&pb::HeartbeatResponse { status: Some(status(code)) });
        self.end("0");
    }
}

fn status(code: Code) -> pb::Status {
    pb::Status { code: code.into(), message: String::new() }
}

#[derive(Clone, Copy)]
enum Fault {
    Kill,
    Silence,
    HungDisk,
}

struct Scene {
    group: MockGroup,
    ports: Vec<Port>,
    client: Client,
}

impl Scene {
    async fn start(is_idempotent: bool, options: &[&str]) -> Self {
        let wait =
            if options.contains(&"--leader-wait-ms") { &[][..] } else { &["--leader-wait-ms", "20000"] };
        let mut group = MockGroup::start_with(is_idempotent, &[wait, options].concat()).await;
        let mut ports = Vec::new();
        for replica in &group.replicas {
            ports.push(Port::open(replica.grpc_port).await);
        }
        // A client that arrived before the leader's first report would start at a follower.
        group.gateway.process.wait_for_line("relaying to a new leader", PATIENCE);
        let client = Headers::of("client-1").signed("orders", "secret").connect(&group.gateway.grpc_address);
        Self { group, ports, client }
    }

    /// Replaces replica 0 with replica 1 as the leader.
    fn fail_over(&self, fault: Fault) {
        match fault {
            Fault::Kill => {
                self.group.replicas[0].kill();
                self.ports[0].server.abort();
            }
            Fault::Silence => self.group.silence(0),
            Fault::HungDisk => self.group.hang_disk(),
        }
        self.group.elect(1, 2, &[1, 2]);
    }

    fn send(&self, body: &[u8]) -> JoinHandle<pb::SendMessageResponse> {
        let message = pb::Message { body: body.to_vec().into(), ..pb::Message::default() };
        let mut client = self.client.clone();
        let request = pb::SendMessageRequest { messages: vec![message] };
        spawn(async move { client.send_message(request).await.unwrap().into_inner() })
    }

    fn receive(&self) -> JoinHandle<Result<Vec<Content>, tonic::Status>> {
        let mut client = self.client.clone();
        let mut request = tonic::Request::new(pb::ReceiveMessageRequest::default());
        request.set_timeout(Duration::from_secs(90));
        spawn(async move {
            let (mut stream, mut items) = (client.receive_message(request).await?.into_inner(), Vec::new());
            while let Some(item) = stream.message().await? {
                items.extend(item.content);
            }
            Ok(items)
        })
    }
}

fn delivery(bytes: usize) -> pb::ReceiveMessageResponse {
    let message = pb::Message { body: vec![7; bytes].into(), ..pb::Message::default() };
    pb::ReceiveMessageResponse { content: Some(Content::Message(message)) }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_send_is_replayed_with_its_id_and_its_signature() {
    for fault in [Fault::Kill, Fault::Silence, Fault::HungDisk] {
        let http = format!("127.0.0.1:{}", free_port());
        let mut scene = Scene::start(true, &["--http", &http]).await;
        let sent = scene.send(&vec![1; 300_000]);
        let mut first = scene.ports[0].expect("SendMessage").await;
        let request: pb::SendMessageRequest = first.read().await;
        assert_eq!(request.messages[0].body, vec![1; 300_000]);
        assert!(first.header(SEND_ID).is_some() && first.header(REPLAY_MS).is_none());
        assert!(first.header("authorization").unwrap().contains("Credential=orders,"));
        // A response without its trailers does not count.
        first.write(&pb::HeartbeatResponse { status: Some(status(Code::TooManyRequests)) });
        scene.fail_over(fault);

        let mut second = scene.ports[1].expect("SendMessage").await;
        assert_eq!(second.read::<pb::SendMessageRequest>().await, request);
        for name in [SEND_ID, "authorization", "x-mq-date-time", "x-mq-client-id"] {
            assert_eq!(second.header(name), first.header(name));
        }
        assert!(second.header(REPLAY_MS).unwrap().parse::<u64>().is_ok());
        second.respond(Code::Ok);
        assert_eq!(code(&sent.await.unwrap().status), Code::Ok);
        let (_, metrics) = get(http.parse().unwrap(), "/metrics").await;
        for line in ["rocketmq_gateway_replays_total 1\n", "rocketmq_gateway_grpc_connections 1\n"] {
            assert!(metrics.contains(line), "{metrics}");
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn all_attempts_of_a_send_carry_the_route_that_a_broker_has_told() {
    const ROUTE: &str = "x-quorate-route";
    let mut scene = Scene::start(true, &[]).await;
    let sent = scene.send(b"pinned");
    let mut rejected = scene.ports[0].expect("SendMessage").await;
    assert_eq!(rejected.header(ROUTE), Some(""));
    let status = pb::Status { message: "layout".into(), ..status(Code::PreconditionFailed) };
    rejected.write(&pb::HeartbeatResponse { status: Some(status) });
    rejected.end("0");
    let first = scene.ports[0].expect("SendMessage").await;
    assert_eq!((first.header(ROUTE), first.header(REPLAY_MS)), (Some("layout"), None));
    scene.fail_over(Fault::Kill);
    let mut replay = scene.ports[1].expect("SendMessage").await;
    assert_eq!((replay.header(ROUTE), replay.header(REPLAY_MS).is_some()), (Some("layout"), true));
    replay.respond(Code::Ok);
    assert_eq!(code(&sent.await.unwrap().status), Code::Ok);
    let _next = scene.send(b"next");
    assert_eq!(scene.ports[1].expect("SendMessage").await.header(ROUTE), Some("layout"));
}

#[tokio::test(flavor = "multi_thread")]
async fn large_sends_beyond_the_buffer_wait_by_flow_control() {
    const SENDS: usize = 64;
    let mut scene = Scene::start(true, &["--buffer-mib", "16"]).await;
    // Twice the buffer, and four times what one connection may have pending.
    let sends = Vec::from_iter((0..SENDS).map(|_| scene.send(&vec![1; 512 << 10])));
    let first = scene.ports[0].expect("SendMessage").await;
    // A broker rejects a request that has waited for a second. The gateway must not.
    tokio::time::sleep(Duration::from_millis(1500)).await;
    assert!(!sends.iter().any(JoinHandle::is_finished), "{}", scene.group.gateway.process.output());
    let mut next = Some(first);
    for _ in 0..SENDS {
        let mut call = match next.take() {
            Some(call) => call,
            None => scene.ports[0].expect("SendMessage").await,
        };
        spawn(async move {
            call.read::<pb::SendMessageRequest>().await;
            call.respond(Code::Ok);
        });
    }
    for sent in sends {
        assert_eq!(code(&sent.await.unwrap().status), Code::Ok);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_call_that_is_unsafe_to_repeat_fails_instead() {
    let mut scene = Scene::start(false, &[]).await;
    let sent = scene.send(b"once");
    let send = scene.ports[0].expect("SendMessage").await;
    assert_eq!(send.header(SEND_ID), None);
    let mut client = scene.client.clone();
    let recalled = spawn(async move { client.recall_message(pb::RecallMessageRequest::default()).await });
    let _recall = scene.ports[0].expect("RecallMessage").await;
    scene.fail_over(Fault::Silence);
    for status in [sent.await.unwrap().status, recalled.await.unwrap().unwrap().into_inner().status] {
        assert_eq!(code(&status), Code::InternalServerError);
        assert!(status.unwrap().message.contains("may or may not have been executed"));
    }
    let _next = scene.send(b"next");
    let next: pb::SendMessageRequest = scene.ports[1].expect("SendMessage").await.read().await;
    assert_eq!(next.messages[0].body, "next");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_server_error_is_replayed_only_after_each_leader_change() {
    let mut scene = Scene::start(true, &[]).await;
    let sent = scene.send(b"first");
    scene.ports[0].expect("SendMessage").await.respond(Code::InternalServerError);
    assert_eq!(code(&sent.await.unwrap().status), Code::InternalServerError);

    let sent = scene.send(b"second");
    for change in 0..6 {
        let mut call = scene.ports[change % 3].expect("SendMessage").await;
        scene.group.elect((change + 1) % 3, change as u64 + 2, &[0, 1, 2]);
        call.respond(Code::InternalServerError);
    }
    scene.ports[0].expect("SendMessage").await.respond(Code::Ok);
    assert_eq!(code(&sent.await.unwrap().status), Code::Ok);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_long_poll_moves_with_its_remaining_time() {
    let mut scene = Scene::start(true, &[]).await;
    let received = scene.receive();
    let _first = scene.ports[0].expect("ReceiveMessage").await;
    scene.fail_over(Fault::Silence);
    let mut second = scene.ports[1].expect("ReceiveMessage").await;
    let left: u64 = second.header("grpc-timeout").unwrap().strip_suffix('m').unwrap().parse().unwrap();
    assert!(left < 90_000, "{left}");
    second.respond(Code::IllegalPollingTime);
    let items = received.await.unwrap().unwrap();
    assert!(matches!(&items[..], [Content::Status(status)] if status.code() == Code::MessageNotFound));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_response_larger_than_the_buffer_is_streamed() {
    let mut scene = Scene::start(true, &["--buffer-mib", "1"]).await;
    let polls: Vec<_> = (0..3).map(|_| scene.receive()).collect();
    let mut calls = Vec::new();
    for _ in 0..3 {
        let mut call = scene.ports[0].expect("ReceiveMessage").await;
        call.read::<pb::ReceiveMessageRequest>().await;
        (0..2).for_each(|_| call.write(&delivery(1 << 20)));
        call.end("0");
        calls.push(call);
    }
    for poll in polls {
        let expected = vec![delivery(1 << 20).content.unwrap(); 2];
        assert!(poll.await.unwrap().unwrap() == expected);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_telemetry_stream_stays_open_and_its_last_settings_are_replayed() {
    let settings = |seconds| {
        let request_timeout = Duration::from_secs(seconds).try_into().ok();
        let settings = pb::Settings { request_timeout, ..pb::Settings::default() };
        pb::TelemetryCommand { status: None, command: Some(Command::Settings(settings)) }
    };
    let result = Command::VerifyMessageResult(pb::VerifyMessageResult { nonce: "n".into() });
    let commands = [settings(1), settings(2), pb::TelemetryCommand { status: None, command: Some(result) }];
    let mut scene = Scene::start(true, &[]).await;
    let input = stream::iter(commands.clone()).chain(stream::pending());
    let mut replies = scene.client.telemetry(input).await.unwrap().into_inner();
    let mut first = scene.ports[0].expect("Telemetry").await;
    for command in &commands {
        assert_eq!(&first.read::<pb::TelemetryCommand>().await, command);
    }
    first.write(&settings(3));
    first.write_bytes(framed(&settings(4)).slice(..7));
    assert_eq!(replies.message().await.unwrap(), Some(settings(3)));

    scene.fail_over(Fault::Silence);
    let mut second = scene.ports[1].expect("Telemetry").await;
    assert_eq!(second.header("authorization"), first.header("authorization"));
    assert_eq!(second.read::<pb::TelemetryCommand>().await, settings(2));
    second.write(&settings(5));
    assert_eq!(replies.message().await.unwrap(), Some(settings(5)));

    // The stream follows a planned transfer too.
    scene.group.elect(2, 3, &[1, 2]);
    let mut third = scene.ports[2].expect("Telemetry").await;
    assert_eq!(third.read::<pb::TelemetryCommand>().await, settings(2));
    third.write(&settings(6));
    third.end("7");
    assert_eq!(replies.message().await.unwrap(), Some(settings(6)));
    assert_eq!(replies.message().await.unwrap_err().code(), tonic::Code::PermissionDenied);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_cluster_without_grpc_is_named_as_the_cause() {
    let namesrv = Mock::start().await;
    namesrv.list(&[(GROUP, &[])]);
    let gateway = Gateway::start(&namesrv.address, &["--leader-wait-ms", "100"]);
    let mut client = Headers::of("client-1").connect(&gateway.grpc_address);
    let response = client.query_route(pb::QueryRouteRequest::default()).await.unwrap().into_inner();
    assert!(response.status.unwrap().message.contains("start the brokers with --enable-proxy"));
}

#[tokio::test(flavor = "multi_thread")]
async fn calls_use_a_follower_while_the_leader_or_only_its_grpc_port_is_cut_off() {
    for are_probes_cut in [true, false] {
        let mut scene = Scene::start(true, &[]).await;
        // Replica 2 is out of touch, so it must not be chosen.
        scene.group.elect(0, 0, &[2]);
        scene.ports[2].server.abort();
        let sent = scene.send(b"cut");
        let first = scene.ports[0].expect("SendMessage").await;
        scene.ports[0].is_cut.send_replace(true);
        if are_probes_cut {
            scene.group.silence(0);
        }
        let mut second = scene.ports[1].expect("SendMessage").await;
        assert_eq!(second.header(SEND_ID), first.header(SEND_ID));
        second.respond(Code::Ok);
        assert_eq!(code(&sent.await.unwrap().status), Code::Ok);

        scene.ports[0].is_cut.send_replace(false);
        scene.group.elect(0, 1, &[0]);
        wait("a call at the leader", async || {
            let _sent = scene.send(b"healed");
            let [leader, follower, _] = &mut scene.ports[..] else { unreachable!() };
            tokio::select! {
                _ = leader.expect("SendMessage") => Some(()),
                mut call = follower.expect("SendMessage") => {
                    call.respond(Code::Ok);
                    None
                }
            }
        })
        .await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_call_times_out_on_an_open_connection_and_frees_its_memory() {
    let http = format!("127.0.0.1:{}", free_port());
    let mut scene = Scene::start(true, &["--leader-wait-ms", "2000", "--http", &http]).await;
    let sent = scene.send(&vec![1; 1_000_000]);
    let _held = scene.ports[0].expect("SendMessage").await;
    let status = sent.await.unwrap().status.unwrap();
    assert!(status.message.contains("without a response from broker"), "{status:?}");
    buffered(&http, |bytes| bytes == 0).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_telemetry_stream_moves_with_the_signature_of_the_latest_heartbeat() {
    let mut scene = Scene::start(true, &[]).await;
    let address = format!("http://{}", scene.group.gateway.grpc_address);
    let channel = tonic::transport::Endpoint::from_shared(address).unwrap().connect_lazy();
    let [mut early, mut late] = ["20260101T000000Z", "20260102T000000Z"].map(|date| {
        let headers = Headers::of("client-1").signed_at("orders", "secret", date);
        pb::messaging_service_client::MessagingServiceClient::with_interceptor(channel.clone(), headers)
    });
    let _stream = early.telemetry(stream::pending::<pb::TelemetryCommand>()).await.unwrap();
    let first = scene.ports[0].expect("Telemetry").await;
    let sent = spawn(async move { late.heartbeat(pb::HeartbeatRequest::default()).await.unwrap() });
    let mut heartbeat = scene.ports[0].expect("Heartbeat").await;
    heartbeat.respond(Code::Ok);
    sent.await.unwrap();
    scene.fail_over(Fault::Silence);
    let second = scene.ports[1].expect("Telemetry").await;
    for name in ["authorization", "x-mq-date-time"] {
        assert_ne!(second.header(name), first.header(name));
        assert_eq!(second.header(name), heartbeat.header(name));
    }
}
