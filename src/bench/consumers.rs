//! `quorate bench clients`: idle push consumers. They have the timing of Apache RocketMQ's Java client.

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::time::Duration;

use anyhow::{Result, bail};
use futures_util::future::join_all;
use futures_util::{StreamExt, stream};
use quorate_admin::client::{CALL_TIMEOUT, Session, preferred};
use quorate_admin::program::Output;
use quorate_base::model::{Group, Topic};
use quorate_protocol::remoting::body::BrokerData;
use quorate_protocol::remoting::header::{PullMessageRequestHeader, PullMessageResponseHeader};
use quorate_protocol::remoting::{Client, Command, RequestCode, ResponseCode};
use serde_json::json;
use tokio::time::{Instant, sleep, sleep_until};

use super::installation::{Installation, QUEUES};
use super::tally::refusal;

const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(30);
const HOLD: Duration = Duration::from_secs(15);
const AFTER_FAILURE: Duration = Duration::from_secs(3);
/// All clients share one route. Each Java client has its own, and refreshes it every 30 s.
const ROUTE_INTERVAL: Duration = Duration::from_secs(1);
/// `sysFlag` of a pull that commits an offset, and that may be held.
const COMMITS: i32 = 1;
const SUSPENDS: i32 = 2;

#[derive(Default)]
struct Shared {
    route: RefCell<Rc<Vec<BrokerData>>>,
    registered: Cell<u32>,
    pulls: Cell<u64>,
    failed: Cell<u64>,
    first_failure: RefCell<Option<String>>,
}

/// Connects all clients at once, and disconnects them at once after `duration`. Fails unless each has registered.
pub(super) async fn run(
    session: &Session,
    names: &Installation,
    (count, duration): (u32, Duration),
    out: &mut Output<'_>,
) -> Result<()> {
    let (shared, started) = (Shared::default(), Instant::now());
    shared.route.replace(Rc::new(session.broker_groups(None).await?));
    let consumers = stream::iter(0..count).for_each_concurrent(None, |number| {
        let (group, client) = (names.group(number), session.security().client());
        let id = format!("bench@{}-{number}", std::process::id());
        Consumer { shared: &shared, client, id, group, topic: names.topic(number % names.groups) }.run()
    });
    let follow_route = async {
        let mut is_reported = false;
        loop {
            sleep(ROUTE_INTERVAL).await;
            if let Ok(route) = session.broker_groups(None).await {
                shared.route.replace(Rc::new(route));
            }
            if shared.registered.get() == count && !std::mem::replace(&mut is_reported, true) {
                eprintln!("{count} clients are connected");
            }
        }
    };
    tokio::select! {
        () = consumers => {}
        () = follow_route => {}
        () = sleep_until(started + duration) => {}
    }
    let (registered, pulls, failed) = (shared.registered.get(), shared.pulls.get(), shared.failed.get());
    out.line(format_args!("{registered} clients completed {pulls} pulls; {failed} requests failed"))?;
    out.json(&json!({ "clients": registered, "pulls": pulls, "failed": failed }))?;
    if registered < count {
        let failure = shared.first_failure.take().unwrap_or_else(|| "no response".into());
        bail!("only {registered} of {count} clients have registered; first error: {failure}");
    }
    Ok(())
}

struct Consumer<'a> {
    shared: &'a Shared,
    /// Its own connections.
    client: Client,
    id: String,
    group: Group,
    topic: Topic,
}

impl Consumer<'_> {
    async fn run(self) {
        while !self.heartbeat().await {
            sleep(AFTER_FAILURE).await;
        }
        self.shared.registered.update(|count| count + 1);
        let (route, retry) = (self.route(), Topic::retry_of(&self.group));
        let queues = || (0..QUEUES.cast_signed()).map(|id| (&self.topic, id)).chain([(&retry, 0)]);
        let queues =
            route.iter().flat_map(|brokers| queues().map(move |queue| (&brokers.broker_name, queue)));
        let pulls =
            stream::iter(queues).for_each_concurrent(None, |(name, (topic, id))| self.pull(name, topic, id));
        let heartbeats = async {
            loop {
                sleep(HEARTBEAT_INTERVAL).await;
                self.heartbeat().await;
            }
        };
        tokio::join!(pulls, heartbeats);
    }

    fn route(&self) -> Rc<Vec<BrokerData>> {
        Rc::clone(&self.shared.route.borrow())
    }

    /// Sends a heartbeat to every replica. Returns whether any has accepted it.
    async fn heartbeat(&self) -> bool {
        let subscription = |topic: &Topic| json!({ "topic": topic, "subString": "*", "expressionType": "TAG", "subVersion": 1 });
        let consumer = json!({
            "groupName": self.group, "consumeType": "CONSUME_PASSIVELY", "messageModel": "CLUSTERING",
            "consumeFromWhere": "CONSUME_FROM_LAST_OFFSET",
            "subscriptionDataSet": [subscription(&self.topic), subscription(&Topic::retry_of(&self.group))],
        });
        let body = json!({ "clientID": self.id, "consumerDataSet": [consumer], "producerDataSet": [] });
        let (request, route) = (Command::request(RequestCode::HeartBeat).with_json(&body), self.route());
        let addresses = route.iter().flat_map(|brokers| brokers.broker_addrs.values());
        let responses =
            join_all(addresses.map(|address| self.call(address, request.clone(), CALL_TIMEOUT))).await;
        responses.iter().any(Option::is_some)
    }

    async fn pull(&self, broker_name: &str, topic: &Topic, queue_id: i32) {
        let mut offset = 0;
        loop {
            let mut header =
                PullMessageRequestHeader::at(self.group.as_str(), topic, queue_id, offset, 32, "*");
            header.sys_flag = SUSPENDS | if offset > 0 { COMMITS } else { 0 };
            (header.commit_offset, header.suspend_timeout_millis) = (offset, HOLD.as_millis() as i64);
            (header.subscription, header.sub_version) = (None, 1);
            let request = Command::request(RequestCode::PullMessage).with_header(&header);
            let route = self.route();
            let response =
                match route.iter().find(|brokers| brokers.broker_name == broker_name).and_then(preferred) {
                    Some(address) => self.call(&address, request, 2 * HOLD).await,
                    None => None,
                };
            match response.and_then(|response| response.header::<PullMessageResponseHeader>().ok()) {
                Some(header) => {
                    self.shared.pulls.update(|count| count + 1);
                    offset = header.next_begin_offset;
                }
                None => sleep(AFTER_FAILURE).await,
            }
        }
    }

    /// Counts a failure, and then returns `None`.
    async fn call(&self, address: &str, request: Command, timeout: Duration) -> Option<Command> {
        use ResponseCode::{PullNotFound, PullOffsetMoved, PullRetryImmediately, Success};
        let failure = match self.client.call(address, request, timeout).await {
            Ok(response) => match response.response_code() {
                Some(Success | PullNotFound | PullRetryImmediately | PullOffsetMoved) => {
                    return Some(response);
                }
                _ => refusal(address, response),
            },
            Err(error) => error.to_string(),
        };
        self.shared.failed.update(|count| count + 1);
        self.shared.first_failure.borrow_mut().get_or_insert(failure);
        None
    }
}
