//! `quorate bench populate`: creates the state of a large installation in each broker group.

use std::time::Duration;

use anyhow::{Context as _, Result, bail};
use bytes::Bytes;
use clap::Args;
use futures_util::{StreamExt, TryStreamExt, stream};
use quorate_admin::client::{Session, master};
use quorate_admin::program::Output;
use quorate_base::env::Clock;
use quorate_base::message::{BatchMessage, Properties, SysFlag, UniqueIds, encode_batch, key, records};
use quorate_base::model::{MessageQueue, Perm, SubscriptionGroupConfig, Topic, TopicConfig};
use quorate_protocol::remoting::header::SendMessageHeaderV2;
use quorate_protocol::remoting::{Client, Command, RequestCode, ResponseCode};
use serde_json::{Map, json};
use tokio::time::{Instant, sleep};

use super::installation::{Installation, QUEUES};
use super::request::GROUP;
use super::tally::refusal;

const IN_FLIGHT: usize = 256;
const TIMEOUT: Duration = Duration::from_secs(60);
/// The pause before a request is repeated.
const BUSY_PAUSE: Duration = Duration::from_millis(100);
/// The topics or groups of one request, and the messages of a batch or a pop.
const LIST: u32 = 500;
const BATCH: u32 = 32;
/// The offsets that one connection commits. A broker remembers the queries of a limited number of queues.
const OFFSETS_PER_CONNECTION: u32 = 50_000;
/// The messages that every queue gets. A group has consumed all of them in its own topic, and one in the others.
const FIRST_MESSAGES: u32 = 2;
/// Timers and popped messages stay pending for at least this long.
const PENDING_MS: i64 = 86_400_000;

#[derive(Debug, Args)]
pub(super) struct State {
    /// Number of consumer offsets, rounded up to whole topics per group
    #[arg(long, value_name = "N", default_value_t = 1_000_000)]
    offsets: u32,
    /// Number of timer messages, which are due in one to two days
    #[arg(long, value_name = "N", default_value_t = 1_000_000)]
    timers: u32,
    /// Number of open transactions, whose producer is not connected
    #[arg(long, value_name = "N", default_value_t = 100_000)]
    transactions: u32,
    /// Number of popped messages, which stay invisible for a day
    #[arg(long, value_name = "N", default_value_t = 1_000_000)]
    popped: u32,
    /// Number of queues that have the popped messages
    #[arg(long, value_name = "N", default_value_t = 8_000)]
    popped_queues: u32,
    /// Message body size, in bytes
    #[arg(long, value_name = "BYTES", default_value_t = 1024, value_parser = clap::value_parser!(u32).range(1..=100_000))]
    size: u32,
}

pub(super) async fn run(
    session: &Session,
    names: &Installation,
    state: &State,
    out: &mut Output<'_>,
) -> Result<()> {
    let groups = session.broker_groups(None).await?;
    if groups.is_empty() {
        bail!("no broker is registered with the name servers");
    }
    let mut created = Map::new();
    for brokers in &groups {
        let (name, clock) = (&brokers.broker_name, Clock::system());
        let target = Target {
            client: session.security().client(),
            address: master(brokers)?,
            name,
            names,
            ids: UniqueIds::new(quorate_config::local_address().into(), std::process::id(), clock.clone()),
            clock,
            body: vec![b'x'; state.size as usize].into(),
        };
        let mut counts = Map::new();
        let mut done = |what: &str, count: Result<u32>| {
            let count = count.with_context(|| format!("create the {what} of {name}"))?;
            counts.insert(what.to_owned(), count.into());
            anyhow::Ok(out.line(format_args!("{name}: {count} {what}"))?)
        };
        let popped_queues = names.scaled(state.popped_queues).clamp(1, names.topics.saturating_mul(QUEUES));
        done("topics", target.topics().await)?;
        done("groups", target.groups(popped_queues.div_ceil(QUEUES)).await)?;
        done("offsets", target.offsets(session, names.scaled(state.offsets)).await)?;
        done("timers", target.timers(names.scaled(state.timers)).await)?;
        done("transactions", target.transactions(names.scaled(state.transactions)).await)?;
        done("popped", target.popped(names.scaled(state.popped), popped_queues).await)?;
        created.insert(name.to_string(), counts.into());
    }
    out.json(&created)
}

/// The master of one broker group. Each step returns how much it has created.
struct Target<'a> {
    client: Client,
    address: &'a str,
    name: &'a str,
    names: &'a Installation,
    ids: UniqueIds,
    clock: Clock,
    body: Bytes,
}

impl Target<'_> {
    async fn topics(&self) -> Result<u32> {
        let names = self.names;
        self.create_topics((0..names.topics).map(|number| names.topic(number)).collect(), QUEUES).await?;
        self.each(names.topics.saturating_mul(QUEUES), &|number| self.batch(number, FIRST_MESSAGES)).await?;
        Ok(names.topics)
    }

    async fn create_topics(&self, names: Vec<Topic>, queues: u32) -> Result<()> {
        for names in names.chunks(LIST as usize) {
            let list = Vec::from_iter(
                names.iter().map(|name| TopicConfig::new(name.clone(), queues, Perm::READ_WRITE)),
            );
            let request = Command::request(RequestCode::UpdateAndCreateTopicList);
            self.call(request.with_json(&json!({ "topicConfigList": list }))).await?;
        }
        Ok(())
    }

    async fn groups(&self, popping: u32) -> Result<u32> {
        let pulling = Vec::from_iter((0..self.names.groups).map(|number| self.names.group(number)));
        let all = pulling.iter().cloned().chain((0..popping).map(|number| self.names.pop_group(number)));
        for list in Vec::from_iter(all.map(SubscriptionGroupConfig::new)).chunks(LIST as usize) {
            let request = Command::request(RequestCode::UpdateAndCreateSubscriptiongroupList);
            self.call(request.with_json(&json!({ "groupConfigList": list }))).await?;
        }
        self.create_topics(pulling.iter().map(Topic::retry_of).collect(), 1).await?;
        Ok(self.names.groups + popping)
    }

    async fn offsets(&self, session: &Session, count: u32) -> Result<u32> {
        let Installation { topics, groups, .. } = *self.names;
        let per_group = count.div_ceil(groups).div_ceil(QUEUES).min(topics) * QUEUES;
        let commit = async |client: &Client, number: u32| {
            let (group, topic) = (number / per_group, number % per_group / QUEUES);
            let request = |code: RequestCode| {
                Command::request(code)
                    .with_field("consumerGroup", self.names.group(group).to_string())
                    .with_field("topic", self.names.topic(group + topic).to_string())
                    .with_field("queueId", (number % QUEUES).to_string())
            };
            let commit = request(RequestCode::UpdateConsumerOffset)
                .with_field("commitOffset", if topic == 0 { FIRST_MESSAGES } else { 1 }.to_string());
            let mut response = self.respond(client, &commit).await?;
            if response.response_code() == Some(ResponseCode::InvalidParameter) {
                // A restored or converted group first requires a query on this connection, whatever its result.
                self.respond(client, &request(RequestCode::QueryConsumerOffset)).await?;
                response = self.respond(client, &commit).await?;
            }
            self.accept(response).map(drop)
        };
        let total = groups.saturating_mul(per_group);
        for first in (0..total).step_by(OFFSETS_PER_CONNECTION as usize) {
            let client = session.security().client();
            let numbers = stream::iter(first..total.min(first.saturating_add(OFFSETS_PER_CONNECTION)));
            numbers.map(Ok).try_for_each_concurrent(IN_FLIGHT, |number| commit(&client, number)).await?;
        }
        Ok(total)
    }

    async fn timers(&self, count: u32) -> Result<u32> {
        let first_ms = self.clock.now_ms() + PENDING_MS;
        let timer = |number: u32| {
            let due_ms = first_ms + i64::from(number) * 1000 % PENDING_MS;
            self.send(number, &[(key::TIMER_DELIVER_MS, &due_ms.to_string())], SysFlag(0))
        };
        self.each(count, &timer).await
    }

    async fn transactions(&self, count: u32) -> Result<u32> {
        let properties = [(key::TRAN_MSG, "true"), (key::PGROUP, GROUP)];
        self.each(count, &|number| {
            self.send(number, &properties, SysFlag(0).with(SysFlag::TRANSACTION_PREPARED, true))
        })
        .await
    }

    async fn popped(&self, count: u32, queues: u32) -> Result<u32> {
        let fill = async |number: u32| {
            let wanted = count / queues + u32::from(number < count % queues);
            let missing = wanted.saturating_sub(FIRST_MESSAGES);
            for sent in (0..missing).step_by(BATCH as usize) {
                self.call(self.batch(number, BATCH.min(missing - sent))).await?;
            }
            let mut popped = 0;
            while popped < wanted {
                let response = self.call(self.pop(number, BATCH.min(wanted - popped))).await?;
                match records(&response.body.to_bytes()).count() as u32 {
                    0 => bail!("a pop of topic {} has returned no message", self.queue(number).topic),
                    more => popped += more,
                }
            }
            Ok(popped)
        };
        let filled = stream::iter(0..queues).map(fill).buffer_unordered(IN_FLIGHT / 8);
        filled.try_fold(0, async |all, popped| Ok(all + popped)).await
    }

    /// Numbers the queues of all topics.
    fn queue(&self, number: u32) -> MessageQueue {
        let (topic, queue_id) = (self.names.topic(number / QUEUES), (number % QUEUES).cast_signed());
        MessageQueue { broker_name: self.name.to_owned(), queue_id, topic }
    }

    fn properties(&self, more: &[(&str, &str)]) -> String {
        let mut properties = Properties::default();
        properties.set(key::UNIQ_KEY, &self.ids.next());
        more.iter().for_each(|(name, value)| properties.set(name, value));
        properties.as_str().to_owned()
    }

    fn send(&self, queue: u32, properties: &[(&str, &str)], flag: SysFlag) -> Command {
        let mut header = SendMessageHeaderV2::new(
            GROUP,
            &self.queue(queue),
            &self.properties(properties),
            self.clock.now_ms(),
        );
        header.sys_flag = flag.0;
        Command::request(RequestCode::SendMessageV2).with_header(&header).with_body(self.body.clone())
    }

    fn batch(&self, queue: u32, count: u32) -> Command {
        let properties = Vec::from_iter((0..count).map(|_| self.properties(&[])));
        let messages = Vec::from_iter(properties.iter().map(|properties| BatchMessage {
            flag: 0,
            body: &self.body,
            properties,
        }));
        let mut header =
            SendMessageHeaderV2::new(GROUP, &self.queue(queue), &self.properties(&[]), self.clock.now_ms());
        header.batch = Some(true);
        Command::request(RequestCode::SendBatchMessage)
            .with_header(&header)
            .with_body(encode_batch(&messages))
    }

    fn pop(&self, queue: u32, count: u32) -> Command {
        Command::request(RequestCode::PopMessage)
            .with_field("consumerGroup", self.names.pop_group(queue / QUEUES).to_string())
            .with_field("topic", self.queue(queue).topic.to_string())
            .with_field("queueId", (queue % QUEUES).to_string())
            .with_field("maxMsgNums", count.to_string())
            .with_field("invisibleTime", PENDING_MS.to_string())
            .with_field("pollTime", "3000")
            .with_field("bornTime", self.clock.now_ms().to_string())
            // From the first message on.
            .with_field("initMode", "0")
    }

    async fn each(&self, count: u32, request: &dyn Fn(u32) -> Command) -> Result<u32> {
        let calls =
            stream::iter(0..count).map(|number| self.call(request(number))).buffer_unordered(IN_FLIGHT);
        calls.try_fold(0, async |done, _| Ok(done + 1)).await
    }

    async fn call(&self, request: Command) -> Result<Command> {
        self.accept(self.respond(&self.client, &request).await?)
    }

    /// Repeats a request after a transient error.
    async fn respond(&self, client: &Client, request: &Command) -> Result<Command> {
        let deadline = Instant::now() + TIMEOUT;
        loop {
            let response = client.call(self.address, request.clone(), TIMEOUT).await?;
            if !is_transient(&response) || Instant::now() >= deadline {
                return Ok(response);
            }
            sleep(BUSY_PAUSE).await;
        }
    }

    fn accept(&self, response: Command) -> Result<Command> {
        if response.response_code() != Some(ResponseCode::Success) {
            bail!(refusal(self.address, response));
        }
        Ok(response)
    }
}

/// The load can cause a change of the leader. A message that is then stored twice does no harm here.
fn is_transient(response: &Command) -> bool {
    match response.response_code() {
        Some(ResponseCode::SystemBusy | ResponseCode::ServiceNotAvailable) => true,
        _ => response.remark.as_ref().is_some_and(|remark| remark.contains("may or may not be stored")),
    }
}
