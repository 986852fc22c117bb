//! The loads of `quorate bench`. A load looks up its route once, at the start.

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Result, bail};
use quorate_admin::client::{CALL_TIMEOUT, Session, preferred};
use quorate_admin::ops::send::writable_queues;
use quorate_base::env::Clock;
use quorate_base::model::{MessageQueue, Topic};
use quorate_protocol::remoting::header::{PullMessageRequestHeader, PullMessageResponseHeader};
use quorate_protocol::remoting::{Client, Command, RequestCode, ResponseCode};
use tokio::time::{Instant, sleep};

use super::producer::{self, Workload};
use super::request::{GROUP, Requests};
use super::tally::{Tally, refusal, run_all};

/// Pause between attempts to get the first acknowledgement, which are counted in milliseconds.
const ATTEMPT_PAUSE: Duration = Duration::from_millis(2);
/// How long a topic's route is looked for: one that was just made is known in a moment.
const ROUTE_WAIT: Duration = Duration::from_secs(5);
const ROUTE_LOOK: Duration = Duration::from_millis(100);
/// What stock consumers ask for at a time, and brokers give at most.
const PULL_MESSAGES: i32 = 32;

/// Clients of a topic.
pub(super) struct Load {
    topic: Topic,
    clock: Clock,
    /// One connection to each broker in each.
    clients: Vec<Client>,
}

/// The first acknowledgement.
#[derive(Debug)]
pub(super) struct First {
    /// Since the first attempt.
    pub(super) elapsed: Duration,
    /// When it came, in milliseconds since 1970.
    pub(super) epoch_ms: i64,
    /// Attempts before it.
    pub(super) failed: u64,
}

impl Load {
    pub(super) fn new(topic: Topic, connections: u32, session: &Session) -> Self {
        let clients = (0..connections).map(|_| session.security().client()).collect();
        Self { topic, clock: Clock::system(), clients }
    }

    /// Sends to `topics` topics, which all use the route of the first.
    pub(super) async fn send(self, session: &Session, topics: u32, workload: Workload) -> Result<Tally> {
        let mut queues = self.queues(session).await?;
        let of_first = queues.clone();
        for number in 1..topics {
            let topic = Topic::new(&format!("{}-{number}", self.topic));
            queues.extend(
                of_first
                    .iter()
                    .cloned()
                    .map(|(queue, address)| (MessageQueue { topic: topic.clone(), ..queue }, address)),
            );
        }
        producer::send(workload, &queues, session.security()).await
    }

    /// Looks up the route and sends a message, again and again, until one is acknowledged or for `within`.
    pub(super) async fn first(self, session: &Session, within: Duration) -> Result<First> {
        let started = Instant::now();
        let mut failed = 0;
        loop {
            let failure = match self.queues(session).await {
                Ok(queues) => {
                    let (queue, address) = &queues[0];
                    let requests = Requests::new(self.clock.clone(), None, 1, 1);
                    let request = requests.command(queue, self.clock.now_ms());
                    match self.clients[0].call(address, request, CALL_TIMEOUT).await {
                        Ok(answer) if answer.code == ResponseCode::Success.number() => break,
                        Ok(answer) => refusal(address, answer),
                        Err(error) => error.to_string(),
                    }
                }
                Err(error) => error.to_string(),
            };
            failed += 1;
            if started.elapsed() >= within {
                bail!("no message was acknowledged within {} s; last error: {failure}", within.as_secs());
            }
            sleep(ATTEMPT_PAUSE).await;
        }
        Ok(First { elapsed: started.elapsed(), epoch_ms: self.clock.now_ms(), failed })
    }

    async fn queues(&self, session: &Session) -> Result<Vec<(MessageQueue, String)>> {
        let queues = writable_queues(session, &self.topic).await?;
        if queues.is_empty() {
            bail!("topic {} has no writable queue", self.topic);
        }
        Ok(queues)
    }

    /// Reads all queues at once, each so many times, until their ends or for `within`.
    pub(super) async fn read(self, session: &Session, consumers: u32, within: Duration) -> Result<Tally> {
        let until = Instant::now() + ROUTE_WAIT;
        let route = loop {
            match session.route(&self.topic).await {
                Err(_) if Instant::now() < until => sleep(ROUTE_LOOK).await,
                route => break route?,
            }
        };
        let started = Instant::now();
        let load = Arc::new(self);
        let mut tasks = Vec::new();
        for data in route.queue_datas.iter().filter(|data| data.perm.readable()) {
            let broker = route.broker_datas.iter().find(|broker| broker.broker_name == data.broker_name);
            let Some(address) = broker.and_then(preferred) else { continue };
            for queue_id in (0..consumers).flat_map(|_| 0..data.read_queue_nums) {
                let (client, queue_id) = (tasks.len() % load.clients.len(), i32::try_from(queue_id)?);
                let read = Arc::clone(&load).read_queue(client, address.clone(), queue_id, started + within);
                tasks.push((client, read));
            }
        }
        if tasks.is_empty() {
            bail!("topic {} has no readable queue", load.topic);
        }
        let tally = run_all(tasks).await?;
        Ok(Tally { elapsed: started.elapsed(), ..tally })
    }

    async fn read_queue(
        self: Arc<Self>,
        client: usize,
        address: String,
        queue_id: i32,
        until: Instant,
    ) -> Tally {
        let client = &self.clients[client];
        let (mut tally, mut offset) = (Tally::default(), 0);
        while Instant::now() < until {
            let header =
                PullMessageRequestHeader::at(GROUP, &self.topic, queue_id, offset, PULL_MESSAGES, "*");
            let request = Command::request(RequestCode::PullMessage).with_header(&header);
            let started = Instant::now();
            let answer = match client.call(&address, request, CALL_TIMEOUT).await {
                Ok(answer) => answer,
                Err(error) => {
                    tally.fail(error.to_string()).await;
                    continue;
                }
            };
            let next = answer.header().map(|header: PullMessageResponseHeader| header.next_begin_offset);
            match (answer.response_code(), next) {
                (Some(ResponseCode::Success), Ok(next)) => {
                    let messages = u64::try_from(next - offset).unwrap_or(0);
                    tally.count(messages, answer.body.len() as u64, started.elapsed());
                    offset = next;
                }
                // The first messages are deleted.
                (Some(ResponseCode::PullOffsetMoved), Ok(next)) if next > offset => offset = next,
                (Some(ResponseCode::PullNotFound | ResponseCode::PullOffsetMoved), _) => break,
                _ => {
                    tally.fail(refusal(&address, answer)).await;
                }
            }
        }
        tally
    }
}
