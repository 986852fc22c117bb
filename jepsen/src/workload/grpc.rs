//! gRPC producers and simple consumers. Each call goes to a random replica, so receipt handles and transaction ids are used at
//! another replica than the one that issued them. In a run with gateways, every call goes through the gateway instead.

use std::time::Duration;

use futures_util::future::{LocalBoxFuture, join_all};
use futures_util::{FutureExt as _, StreamExt as _, stream};
use quorate_grpc::pb;
use quorate_grpc::pb::telemetry_command::Command as Telemetry;
use quorate_protocol::remoting::{Command, RequestCode};
use serde_json::json;
use tokio::sync::{oneshot, watch};
use tokio::time::{sleep, timeout};

use super::Context;
use super::queue::QUEUES;
use crate::checker::grpc::{LITE_TOPICS, MESSAGE_GROUPS, sequence_in};
use crate::checker::pop::is_put_back;
use crate::client::grpc::{self, Connection};
use crate::client::topic_request;
use crate::model::history::{Kind, Process, Value, Workload};

/// A gRPC workload and its topic, whose name is also that of its consumer group.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Part {
    pub(crate) workload: Workload,
    pub(crate) topic: &'static str,
    kind: pb::MessageType,
}

pub(crate) const PARTS: [Part; 4] = [
    Part { workload: Workload::Grpc, topic: "Grpc", kind: pb::MessageType::Normal },
    Part { workload: Workload::GrpcFifo, topic: "GrpcFifo", kind: pb::MessageType::Fifo },
    Part {
        workload: Workload::GrpcTransactions,
        topic: "GrpcTransactions",
        kind: pb::MessageType::Transaction,
    },
    Part { workload: Workload::GrpcLite, topic: "GrpcLite", kind: pb::MessageType::Lite },
];

const CONSUMERS: usize = 2;
const RETRY_PAUSE: Duration = Duration::from_millis(100);
/// A consumer tries this many random replicas for one acknowledgement.
const ACK_ATTEMPTS: usize = 3;
/// How long a rejected message stays invisible.
const NACK_DELAY: Duration = Duration::from_secs(1);
/// How long the transaction producer keeps its Telemetry stream at one replica.
const SESSION_TIME: Duration = Duration::from_secs(5);
/// How often a lite consumer renews its subscriptions, as the SDKs do.
const RENEWAL_INTERVAL: Duration = Duration::from_secs(30);

/// Returns the requests that create the topic and the consumer group, and start the group at offset 0.
pub(crate) fn setup(part: Part) -> Vec<Command> {
    let attributes = format!("+message.type={}", part.kind.as_str_name());
    let is_lite = part.kind == pb::MessageType::Lite;
    let group = json!({
        "attributes": if is_lite { json!({ "+lite.bind.topic": part.topic }) } else { json!({}) },
        "groupName": part.topic,
        "consumeMessageOrderly": part.kind == pb::MessageType::Fifo,
        // Keeps messages out of the dead-letter topic, however many deliveries the faults waste.
        "retryMaxTimes": 1_000_000,
    });
    let offsets = (0..QUEUES).filter(|_| !is_lite).map(|queue| {
        Command::request(RequestCode::UpdateConsumerOffset)
            .with_field("consumerGroup", part.topic)
            .with_field("topic", part.topic)
            .with_field("queueId", queue.to_string())
            .with_field("commitOffset", "0")
    });
    let creations = [
        topic_request(part.topic, QUEUES.into(), QUEUES.into()).with_field("attributes", attributes),
        Command::request(RequestCode::UpdateAndCreateSubscriptiongroup).with_json(&group),
    ];
    creations.into_iter().chain(offsets).collect()
}

/// Sends until the workloads stop. Consumes, unless `paused`, and responds to transaction checks until `ended`.
pub(crate) async fn run(
    context: Context,
    parts: Vec<Part>,
    pace: Duration,
    paused: watch::Receiver<bool>,
    mut ended: watch::Receiver<bool>,
) {
    let mut producers = Vec::new();
    let mut others: Vec<LocalBoxFuture<'_, ()>> = Vec::new();
    for part in parts {
        producers.extend((0..MESSAGE_GROUPS).map(|first| produce(&context, part, first, pace)));
        if part.kind == pb::MessageType::Transaction {
            others.push(answer_checks(&context, part).boxed_local());
        } else {
            if part.kind == pb::MessageType::Lite {
                others.extend((0..CONSUMERS).map(|number| subscribe(&context, part, number).boxed_local()));
            }
            others.extend(
                (0..CONSUMERS).map(|number| consume(&context, part, number, paused.clone()).boxed_local()),
            );
        }
    }
    let others = async {
        tokio::select! {
            _ = join_all(others) => {}
            _ = ended.wait_for(|ended| *ended) => {}
        }
    };
    tokio::join!(join_all(producers), others);
}

/// One client's connections to all servers.
struct Client(Vec<Connection>);

impl Client {
    fn new(context: &Context, id: &str) -> Self {
        Self(context.servers.grpc.iter().map(|address| Connection::new(address, id)).collect())
    }

    /// Returns a random server and its number.
    fn any(&self) -> (Connection, Option<u32>) {
        let at = fastrand::usize(..self.0.len());
        (self.0[at].clone(), u32::try_from(at).ok().filter(|_| self.0.len() > 1))
    }
}

fn sequence_name(number: u64) -> String {
    format!("group-{number}")
}

/// Sends each id with the remainder `first` once, in order.
async fn produce(context: &Context, part: Part, first: u64, pace: Duration) {
    let client = Client::new(context, &format!("{}-producer", part.topic));
    let mut process = context.histories.process(part.workload);
    let is_transaction = part.kind == pb::MessageType::Transaction;
    let f = if is_transaction { "transact" } else { "enqueue" };
    for id in (0..).map(|round| first + round * MESSAGE_GROUPS).take_while(|_| !context.is_over()) {
        let (mut server, node) = client.any();
        process.invoke(f, Value::Element(id), node);
        let sequence = sequence_in(part.workload).map(|sequence| sequence_name(sequence(id)));
        let result = server.send(grpc::message(part.topic, id, part.kind, sequence)).await;
        process.end(if result.is_some() { Kind::Ok } else { Kind::Info }, f, Value::Element(id), node);
        // The other transactions, and those whose end is lost, are left to the broker's check.
        if let Some(result) = result.filter(|_| is_transaction && id % 4 < 2) {
            let source = pb::TransactionSource::SourceClient;
            client
                .any()
                .0
                .end_transaction(end(part, id, result.message_id, result.transaction_id, source))
                .await;
        }
        sleep(pace).await;
    }
}

/// Even ids are committed, as `checker/transactions.rs` expects.
fn end(
    part: Part,
    id: u64,
    message_id: String,
    transaction_id: String,
    source: pb::TransactionSource,
) -> pb::EndTransactionRequest {
    use pb::TransactionResolution::{Commit, Rollback};
    pb::EndTransactionRequest {
        topic: grpc::resource(part.topic),
        message_id,
        transaction_id,
        resolution: if id.is_multiple_of(2) { Commit } else { Rollback }.into(),
        source: source.into(),
        ..pb::EndTransactionRequest::default()
    }
}

/// Receives transaction checks at one random replica after another.
async fn answer_checks(context: &Context, part: Part) {
    let client = Client::new(context, &format!("{}-producer", part.topic));
    let topics = grpc::resource(part.topic).into_iter().collect();
    let settings = pb::Settings {
        client_type: Some(pb::ClientType::Producer.into()),
        pub_sub: Some(pb::settings::PubSub::Publishing(pb::Publishing {
            topics,
            ..pb::Publishing::default()
        })),
        ..pb::Settings::default()
    };
    let first = pb::TelemetryCommand { status: None, command: Some(Telemetry::Settings(settings)) };
    loop {
        let session = async {
            // Dropping the response does not close a stream whose request has no end.
            let (_open, closed) = oneshot::channel::<()>();
            let commands = stream::iter([first.clone()]).chain(stream::pending().take_until(closed));
            let mut commands = client.any().0.telemetry(commands).await?;
            while let Some(command) = commands.message().await.ok()? {
                let Some(Telemetry::RecoverOrphanedTransactionCommand(check)) = command.command else {
                    continue;
                };
                let message = check.message?;
                let (id, message_id) = (grpc::id_of(&message), message.system_properties?.message_id);
                let end =
                    end(part, id, message_id, check.transaction_id, pb::TransactionSource::SourceServerCheck);
                let mut server = client.any().0;
                tokio::spawn(async move { server.end_transaction(end).await });
            }
            Some(())
        };
        let _ = timeout(SESSION_TIME, session).await;
        sleep(RETRY_PAUSE).await;
    }
}

fn consumer(context: &Context, part: Part, number: usize) -> Client {
    Client::new(context, &format!("{}-consumer-{number}", part.topic))
}

/// Keeps a consumer subscribed to all lite topics.
async fn subscribe(context: &Context, part: Part, number: usize) {
    let client = consumer(context, part, number);
    loop {
        let names = (0..LITE_TOPICS).map(sequence_name).collect();
        let is_subscribed = client.any().0.subscribe_lite(part.topic, part.topic, names).await;
        sleep(if is_subscribed { RENEWAL_INTERVAL } else { RETRY_PAUSE }).await;
    }
}

async fn consume(context: &Context, part: Part, number: usize, mut paused: watch::Receiver<bool>) {
    let client = consumer(context, part, number);
    let mut process = context.histories.process(part.workload);
    loop {
        // Without a sender, nothing pauses the consumer.
        let _ = paused.wait_for(|paused| !paused).await;
        let (mut server, node) = client.any();
        process.invoke("receive", Value::None, node);
        let Some(messages) = server.receive(part.topic, part.topic).await else {
            process.end(Kind::Info, "receive", Value::None, node);
            sleep(RETRY_PAUSE).await;
            continue;
        };
        process.end(Kind::Ok, "receive", Value::None, node);
        for message in &messages {
            process.invoke("dequeue", Value::None, node);
            process.end(Kind::Ok, "dequeue", Value::Delivery { id: message.id, times: message.times }, node);
        }
        // One at a time, acknowledgements at an unreachable replica would outlast the invisible time.
        let settle = async |message| {
            settle(&client, part, message, context.histories.process(part.workload)).await;
        };
        join_all(messages.iter().map(settle)).await;
    }
}

/// Acknowledges a message, or rejects it if the checker expects a second delivery.
async fn settle(client: &Client, part: Part, message: &grpc::Received, mut process: Process<'_>) {
    let is_rejected = part.kind == pb::MessageType::Normal && message.times == 0 && is_put_back(message.id);
    let (f, attempts) = if is_rejected { ("nack", 1) } else { ("ack", ACK_ATTEMPTS) };
    let value = Value::Delivery { id: message.id, times: message.times };
    for _ in 0..attempts {
        let (mut server, node) = client.any();
        process.invoke(f, value.clone(), node);
        let kind = match is_rejected {
            true => server.nack(part.topic, part.topic, message, NACK_DELAY).await,
            false => server.ack(part.topic, part.topic, message).await,
        };
        process.end(kind, f, value.clone(), node);
        if kind == Kind::Ok {
            return;
        }
        sleep(RETRY_PAUSE).await;
    }
}
