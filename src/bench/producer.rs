//! The load of `quorate bench send`.
//!
//! The load generator often shares its cores with the brokers, so it does not use [`quorate_protocol::remoting::Client`], which needs a
//! task, a channel and a timer per request. A producer is one task that pipelines the requests of many senders on a socket.

use std::collections::{BTreeMap, VecDeque};
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use bytes::BytesMut;
use quorate_admin::client::CALL_TIMEOUT;
use quorate_base::env::Clock;
use quorate_base::model::MessageQueue;
use quorate_protocol::remoting::{ClientSecurity, Command, ResponseCode, frame};
use quorate_protocol::tls::{Connector, Stream};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::{Instant, Sleep, sleep_until, timeout};

use super::request::{Requests, Template, distance};
use super::schedule::{CATCH_UP, Pace, Schedule};
use super::tally::{FAILURE_PAUSE, Tally, refusal, run_all};

/// A producer encodes no further request while this many bytes wait for its socket.
const WRITE_BYTES: usize = 256 << 10;
/// Read buffer for each request in flight, and for a connection.
const RESPONSE_BYTES: usize = 1 << 10;
const READ_BYTES: usize = 64 << 10;
const RESPONSE_BYTES_MAX: usize = 16 << 20;
const REQUEST_BYTES_MAX: u64 = 1 << 30;

/// What to send, and for how long.
#[derive(Debug, Clone, Copy)]
pub(super) struct Workload {
    /// Requests in flight at most.
    pub(super) senders: u32,
    /// Connections per broker.
    pub(super) connections: u32,
    pub(super) size: u32,
    pub(super) batch: u32,
    /// Messages per second; `None` sends as fast as the brokers respond.
    pub(super) rate: Option<u32>,
    pub(super) warmup: Duration,
    pub(super) measured: Duration,
}

/// What all producers share.
struct Shared {
    workload: Workload,
    requests: Requests,
    tls: Option<Connector>,
    /// Requests that start before this time are the warm-up.
    from: Instant,
}

struct Broker {
    address: String,
    queues: Vec<Template>,
}

/// A connection, which is opened on first use and after a failure.
struct Link {
    broker: Arc<Broker>,
    stream: Option<Stream>,
    input: BytesMut,
    next_queue: usize,
}

#[derive(Clone, Copy)]
struct InFlight {
    started: Instant,
    sent: Instant,
}

struct Producer {
    shared: Arc<Shared>,
    schedule: Schedule,
    /// Requests from number `oldest` on. Completed ones are `None`, and the first never is.
    in_flight: VecDeque<Option<InFlight>>,
    oldest: u64,
    output: BytesMut,
    tally: Tally,
}

/// Sends to the queues, each given with its broker's address.
pub(super) async fn send(
    workload: Workload,
    queues: &[(MessageQueue, String)],
    security: &ClientSecurity,
) -> Result<Tally> {
    let Workload { size, batch, warmup, measured, .. } = workload;
    ensure!(
        u64::from(size) * u64::from(batch) <= REQUEST_BYTES_MAX,
        "--size {size} times --batch {batch} exceeds 1 GiB per request"
    );
    let requests =
        Requests::new(Clock::system(), security.credentials.clone(), size.try_into()?, batch.try_into()?);
    let brokers = brokers(&requests, queues)?;
    let start = Instant::now();
    let until = start.checked_add(warmup.saturating_add(measured));
    let until = until.context("--warmup plus --seconds is too long")?;
    let shared = Arc::new(Shared { workload, requests, tls: security.tls.clone(), from: start + warmup });

    // With more connections than senders, each producer has one sender and uses several connections in turn.
    let (senders, connections) = (usize::try_from(workload.senders)?, usize::try_from(workload.connections)?);
    let links = connections * brokers.len();
    let producers = senders.min(links);
    let link = |number: usize| {
        let broker = Arc::clone(&brokers[number % brokers.len()]);
        let next_queue = number / brokers.len() * broker.queues.len() / connections;
        Link { broker, stream: None, input: BytesMut::new(), next_queue }
    };
    let producer = |number: usize| {
        let pace =
            workload.rate.map(|rate| Pace { rate, batch, next: number as u64, step: producers as u64 });
        let producer = Producer {
            shared: Arc::clone(&shared),
            schedule: Schedule::new((senders - number).div_ceil(producers), (start, until), pace),
            in_flight: VecDeque::new(),
            oldest: 0,
            output: BytesMut::new(),
            tally: Tally::default(),
        };
        producer.run((number..links).step_by(producers).map(link).collect())
    };

    let all = run_all((0..producers).map(|number| (number, producer(number))).collect()).await?;
    Ok(Tally { elapsed: all.elapsed.max(measured), ..all })
}

fn brokers(requests: &Requests, queues: &[(MessageQueue, String)]) -> Result<Vec<Arc<Broker>>> {
    let mut by_address = BTreeMap::<&str, Vec<Template>>::new();
    for (queue, address) in queues {
        by_address.entry(address).or_default().push(requests.template(queue)?);
    }
    let broker = |(address, queues): (&str, _)| Arc::new(Broker { address: address.to_owned(), queues });
    Ok(by_address.into_iter().map(broker).collect())
}

impl Producer {
    async fn run(mut self, mut links: Vec<Link>) -> Tally {
        let mut timer = pin!(sleep_until(Instant::now()));
        let rotates = links.len() > 1;
        for number in (0..links.len()).cycle() {
            let Some(ready) = self.schedule.ready_at() else { break };
            if ready > Instant::now() {
                sleep_until(ready).await;
            }
            let link = &mut links[number];
            if let Err(error) = self.exchange(link, rotates, timer.as_mut()).await {
                link.stream = None;
                link.input.clear();
                self.abort(&format!("send to {}: {error:#}", link.broker.address));
            }
        }
        let unsent = self.schedule.unsent();
        if unsent > 0 {
            self.tally.failed += unsent;
            self.tally.first_failure.get_or_insert(format!(
                "requests were still unsent {} s after the end of the load; lower --rate or raise --senders",
                CATCH_UP.as_secs()
            ));
        }
        self.tally
    }

    /// Uses a connection until the load is over or, if the producer `rotates`, for one request.
    async fn exchange(&mut self, link: &mut Link, rotates: bool, mut timer: Pin<&mut Sleep>) -> Result<()> {
        let Link { broker, stream, input, next_queue } = link;
        let stream = match stream {
            Some(stream) => stream,
            None => {
                let connected =
                    timeout(CALL_TIMEOUT, connect(&broker.address, self.shared.tls.as_ref())).await;
                stream.insert(connected.context("connection timed out")?.context("connect")?)
            }
        };
        let (mut reader, mut writer) = stream.split();
        let (first, mut must_write, mut now) = (self.oldest, false, Instant::now());
        loop {
            if rotates && self.oldest > first {
                break;
            }
            must_write |= self.encode(broker, next_queue, now);
            let expires = self.in_flight.front().copied().flatten().map(|oldest| oldest.sent + CALL_TIMEOUT);
            if expires.is_some_and(|expires| expires <= now) {
                bail!("no response within {} s", CALL_TIMEOUT.as_secs());
            }
            let ready = self.schedule.ready_at().filter(|_| self.output.len() < WRITE_BYTES);
            let Some(wake) = expires.into_iter().chain(ready).min() else { break };
            // A timer that fires too early is harmless, so a later deadline does not move it.
            if wake < timer.deadline() || timer.is_elapsed() {
                timer.as_mut().reset(wake);
            }
            input.reserve((RESPONSE_BYTES * self.in_flight.len()).clamp(RESPONSE_BYTES, READ_BYTES));
            let output = &mut self.output;
            let write = async {
                writer.write_all_buf(output).await?;
                writer.flush().await
            };
            tokio::select! {
                biased;
                read = reader.read_buf(input) => ensure!(read? > 0, "the broker closed the connection"),
                written = write, if must_write => {
                    written?;
                    must_write = false;
                }
                () = &mut timer => {}
            }
            now = Instant::now();
            while let Some(command) = frame::decode(input, RESPONSE_BYTES_MAX)? {
                if command.is_response() {
                    self.complete(&broker.address, command, now)?;
                }
            }
        }
        if must_write {
            // A busy broker rejects a large request before it has arrived, and still expects the rest.
            let rest = async {
                writer.write_all_buf(&mut self.output).await?;
                writer.flush().await
            };
            timeout(CALL_TIMEOUT, rest).await.context("the broker stopped reading")??;
        }
        Ok(())
    }

    /// Encodes the requests that are ready, and returns whether there were any.
    fn encode(&mut self, broker: &Broker, next_queue: &mut usize, now: Instant) -> bool {
        let (requests, mut born) = (&self.shared.requests, None);
        while self.output.len() < WRITE_BYTES
            && let Some(started) = self.schedule.take(now)
        {
            let sequence = self.oldest + self.in_flight.len() as u64;
            let born = *born.get_or_insert_with(|| requests.born());
            requests.append(&broker.queues[*next_queue], sequence, born, &mut self.output);
            *next_queue = (*next_queue + 1) % broker.queues.len();
            self.in_flight.push_back(Some(InFlight { started, sent: now }));
        }
        born.is_some()
    }

    fn complete(&mut self, address: &str, response: Command, now: Instant) -> Result<()> {
        let request =
            distance(self.oldest, response.opaque).and_then(|at| self.in_flight.get_mut(at)?.take());
        let Some(InFlight { started, .. }) = request else {
            bail!("response with opaque {} matches no request in flight", response.opaque);
        };
        while let Some(None) = self.in_flight.front() {
            self.in_flight.pop_front();
            self.oldest += 1;
        }
        if response.code != ResponseCode::Success.number() {
            self.fail(now, || refusal(address, response));
            return Ok(());
        }
        self.schedule.release(now);
        let Workload { size, batch, rate, .. } = self.shared.workload;
        if started >= self.shared.from {
            self.tally.count(batch.into(), u64::from(size) * u64::from(batch), now - started);
            if rate.is_some() {
                // The number of requests is fixed, so a cluster that falls behind takes longer.
                self.tally.elapsed = now - self.shared.from;
            }
        }
        Ok(())
    }

    /// Fails the requests of a broken connection. If it was never opened, they are the ones that waited for it.
    fn abort(&mut self, reason: &str) {
        let now = Instant::now();
        self.output.clear();
        self.oldest += self.in_flight.len() as u64;
        let mut requests = self.in_flight.drain(..).flatten().count();
        if requests == 0 {
            requests = std::iter::from_fn(|| self.schedule.take(now)).count();
        }
        for _ in 0..requests {
            self.fail(now, || reason.to_owned());
        }
    }

    fn fail(&mut self, now: Instant, reason: impl FnOnce() -> String) {
        self.tally.failed += 1;
        self.tally.first_failure.get_or_insert_with(reason);
        self.schedule.release(now + FAILURE_PAUSE);
    }
}

async fn connect(address: &str, tls: Option<&Connector>) -> std::io::Result<Stream> {
    let socket = TcpStream::connect(address).await?;
    socket.set_nodelay(true)?;
    match tls {
        Some(tls) => tls.connect(address, socket).await,
        None => Ok(Stream::Plain(socket)),
    }
}

#[cfg(test)]
mod tests {
    use quorate_base::env::spawn;
    use quorate_base::model::Topic;
    use tokio::net::TcpListener;

    use super::*;

    /// Four requests in one second, all of which may be in flight on one connection.
    const FOUR: Workload = Workload {
        senders: 4,
        connections: 1,
        size: 10,
        batch: 2,
        rate: Some(8),
        warmup: Duration::ZERO,
        measured: Duration::from_secs(1),
    };

    /// Runs a load against a broker that reads four requests, writes `responses` (request number, code) and disconnects.
    async fn run(responses: &'static [(usize, ResponseCode)]) -> Tally {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap().to_string();
        let broker = spawn(async move {
            let (mut socket, _) = listener.accept().await.unwrap();
            let (mut input, mut opaques) = (BytesMut::new(), Vec::new());
            while opaques.len() < 4 {
                match frame::decode(&mut input, usize::MAX).unwrap() {
                    Some(request) => opaques.push(request.opaque),
                    None => assert!(socket.read_buf(&mut input).await.unwrap() > 0),
                }
            }
            let mut output = Vec::new();
            for &(number, code) in responses {
                Command { opaque: opaques[number], ..Command::response(code) }.encode_head(&mut output);
            }
            socket.write_all(&output).await.unwrap();
        });
        let queue = MessageQueue { broker_name: "broker-a".into(), queue_id: 0, topic: Topic::new("Orders") };
        let tally = send(FOUR, &[(queue, address)], &ClientSecurity::default()).await.unwrap();
        broker.await.unwrap();
        tally
    }

    #[tokio::test]
    async fn responses_out_of_order_are_matched_and_each_code_is_checked() {
        use ResponseCode::{Success, SystemBusy};
        let tally = run(&[(3, Success), (1, SystemBusy), (0, Success), (2, Success)]).await;
        assert_eq!((tally.messages, tally.bytes, tally.failed), (6, 60, 1));
        assert!(tally.first_failure.unwrap().contains("CODE: 2"));
        // The first request was intended 750 ms before the last one.
        assert!(tally.latencies_us[1] >= 750_000, "{:?}", tally.latencies_us);
    }

    #[tokio::test]
    async fn a_closed_connection_fails_the_requests_in_flight() {
        let tally = run(&[(1, ResponseCode::Success)]).await;
        assert_eq!((tally.messages, tally.failed), (2, 3));
        assert!(tally.first_failure.unwrap().contains("closed the connection"));
    }

    #[tokio::test]
    async fn a_second_response_to_a_request_is_an_error() {
        let tally = run(&[(1, ResponseCode::Success), (1, ResponseCode::Success)]).await;
        assert_eq!((tally.messages, tally.failed), (2, 3));
        assert!(tally.first_failure.unwrap().contains("matches no request"));
    }

    #[tokio::test]
    async fn impossible_workloads_are_rejected() {
        for (workload, expected) in [
            (Workload { size: u32::MAX, ..FOUR }, "exceeds 1 GiB"),
            (Workload { measured: Duration::MAX, ..FOUR }, "is too long"),
        ] {
            let error = send(workload, &[], &ClientSecurity::default()).await.unwrap_err();
            assert!(error.to_string().contains(expected), "{error}");
        }
    }
}
