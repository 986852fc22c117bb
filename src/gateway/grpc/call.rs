//! A call with one request message: relays it, and replays it at another replica if that is safe.
//!
//! The response is buffered until it is complete, so a replica that fails in the middle of it causes a replay too. A response
//! that exceeds the buffer is streamed instead.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::{Stream, StreamExt, stream};
use h2::RecvStream;
use http_body_util::{BodyExt, StreamBody};
use hyper::body::Frame;
use hyper::header::HeaderValue;
use hyper::http::response::Parts;
use hyper::{HeaderMap, Response};
use quorate_grpc::frame::{self, READ_TIMEOUT, Reader};
use quorate_grpc::metadata::{REPLAY_MS, ROUTE, SEND_ID};
use quorate_grpc::pb::Code;
use quorate_grpc::{Method, Status};
use quorate_protocol::remoting::header::idempotence::REPLAY_WINDOW;
use tokio::time::{Instant, sleep, sleep_until, timeout, timeout_at};
use tonic::body::Body;

use super::client::{Client, Route};
use super::link::{self, Head};
use super::pins;
use crate::intercept::{Interceptor, Next};
use crate::replicas::FAST_INTERVAL;
use crate::request::{ATTEMPTS_MAX, LONG_POLL_MAX};
use crate::session::POP_GRACE;

/// The memory of a pending call apart from its message.
const CALL_BYTES: usize = 2 << 10;

/// Relays a call and returns its response.
pub(super) async fn relay(client: Arc<Client>, method: Method, head: Head, reader: Reader) -> Response<Body> {
    let context = Arc::clone(&client.context);
    let (arrived, timeout) = (Instant::now(), head.metadata.timeout());
    let wait = match timeout.filter(|_| method.is_long_polling()) {
        Some(timeout) => timeout.clamp(context.leader_wait, LONG_POLL_MAX),
        None => context.leader_wait,
    };
    let relayed = async {
        let message = read_request(&client, reader).await?;
        let deadline = Instant::now() + wait;
        let call = Call {
            client,
            method,
            head,
            message,
            arrived,
            timeout,
            deadline,
            attempts: 0,
            breaks: 0,
            is_marked: false,
            topic: None,
            redirects: 0,
        };
        match &context.interceptor {
            Some(interceptor) => Box::pin(call.run_through(&**interceptor)).await,
            None => call.run().await,
        }
    };
    let result = tokio::select! {
        biased;
        result = relayed => result,
        // The client has the GOAWAY frame by then, so its next poll goes to the successor.
        () = context.stopped_for(POP_GRACE), if method.is_long_polling() => return no_message(),
    };
    result.unwrap_or_else(|status| {
        context.counters.failures.increment();
        frame::error_response(status)
    })
}

/// Returns the request's message with its prefix.
async fn read_request(client: &Client, mut reader: Reader) -> Result<Bytes, Status> {
    let message = match timeout(READ_TIMEOUT, reader.encoded()).await {
        Ok(Ok(Some(message))) => message,
        Ok(Ok(None)) => return Err(Status::new(Code::BadRequest, "the request contains no message")),
        Ok(Err(status)) => {
            reader.discard().await;
            return Err(status);
        }
        Err(_) => {
            let reason = format!("the request was incomplete after {READ_TIMEOUT:?}");
            return Err(Status::new(Code::RequestTimeout, reason));
        }
    };
    match timeout(READ_TIMEOUT, client.requests().wait_for(CALL_BYTES + message.len())).await {
        Ok(charge) => Ok(charge.attach(frame::with_prefix(&message))),
        Err(_) => {
            let reason =
                "the gateway's buffer is full; the call was not executed; retry, or raise --buffer-mib";
            Err(Status::new(Code::TooManyRequests, reason))
        }
    }
}

/// Ends a long poll so that the client polls again at once.
fn no_message() -> Response<Body> {
    frame::error_response(Status::new(Code::MessageNotFound, "no new message"))
}

struct Call {
    client: Arc<Client>,
    method: Method,
    head: Head,
    message: Bytes,
    arrived: Instant,
    /// How long after `arrived` the client gives up.
    timeout: Option<Duration>,
    /// When it stops waiting for a replica.
    deadline: Instant,
    attempts: u32,
    /// The attempts that ended with a broken connection or stream. The call itself may be the cause, unlike in a leader change.
    breaks: u8,
    /// Whether it is a send whose first attempt carried an id.
    is_marked: bool,
    /// Of a send whose route this gateway pins.
    topic: Option<String>,
    /// How often a broker has replaced that route.
    redirects: u8,
}

impl Call {
    async fn run_through(mut self, interceptor: &dyn Interceptor) -> Result<Response<Body>, Status> {
        let (client_id, method) = (self.head.metadata.client_id().to_owned(), self.method);
        let message = self.message.slice_ref(frame::first_message(&self.message).unwrap_or_default().0);
        let next: Next = Box::new(move |method, message| {
            self.head.set_method(method);
            (self.method, self.message) = (method, frame::with_prefix(&message));
            Box::pin(async move {
                let (mut body, mut messages) = (self.run().await?.into_body(), Vec::new());
                while let Some(Ok(part)) = body.frame().await {
                    // A chunk is charged until it is dropped, and the next one may wait for that memory.
                    messages.extend_from_slice(part.data_ref().map_or(&[], |chunk| chunk));
                    let status =
                        part.trailers_ref().and_then(|trailers| trailers.get(tonic::Status::GRPC_STATUS));
                    if status.is_some_and(|code| code == "0") {
                        return Ok(messages.into());
                    }
                }
                Err(Status::new(Code::InternalServerError, "the broker's response is incomplete"))
            })
        });
        interceptor.call(&client_id, method, message, next).await.map(frame::complete_response)
    }

    async fn run(mut self) -> Result<Response<Body>, Status> {
        let client = Arc::clone(&self.client);
        let client_id = self.head.metadata.client_id().to_owned();
        loop {
            let is_poll = self.method.is_long_polling();
            if !is_poll && client.is_cut_off(&client_id) {
                return Err(self.failure(&client.obstacle(&client_id)));
            }
            let Ok(route) = timeout_at(self.deadline, client.route(&client_id)).await else {
                return Err(self.failure(&client.obstacle(&client_id)));
            };
            if !self.prepare(route.choice.target.is_idempotent) {
                return Err(self.failure("changed brokers, and the next one cannot deduplicate the send"));
            }
            let (earlier, deadline, address) = (self.attempts, self.deadline, &route.choice.target.address);
            let result = tokio::select! {
                biased;
                result = self.attempt(&route) => {
                    if let Err(error) = &result {
                        client.report(&route, error);
                        self.breaks += u8::from(self.attempts > earlier);
                    }
                    result.map_err(|error| format!("lost its connection to broker {address} ({error})"))
                }
                () = client.lost(&route) => Err(format!("left broker {address}, which is down, unfit or cut off from its group")),
                () = client.silent(&route, deadline) => Err(format!("cannot reach broker {address}")),
                // A long poll ends when its client cancels it.
                () = sleep_until(deadline), if !is_poll => {
                    let ms = self.arrived.elapsed().as_millis();
                    Err(format!("timed out after {ms} ms without a response from broker {address}"))
                }
            };
            match result {
                // A broker rejects a poll with too little time left, which is the gateway's doing in a replay.
                Ok(held) if self.attempts > 1 && held.code() == Some(Code::IllegalPollingTime) => {
                    return Ok(no_message());
                }
                Ok(held) if self.topic.is_some() && held.code() == Some(Code::PreconditionFailed) => {
                    client.note_response(|| held.code());
                    self.redirect(&held)?;
                }
                Ok(held) => {
                    client.note_response(|| held.code());
                    let is_server_error = matches!(
                        held.code(),
                        Some(Code::InternalError | Code::InternalServerError | Code::ProxyTimeout)
                    );
                    if !(is_server_error
                        && self.is_replayable()
                        && self.is_failover(&route, &client_id).await)
                    {
                        return Ok(held.into_response(client, route));
                    }
                }
                Err(_) if self.is_replayable() => sleep(FAST_INTERVAL).await,
                Err(_) if is_poll => return Ok(no_message()),
                Err(cause) => return Err(self.failure(&cause)),
            }
        }
    }

    fn is_replayable(&self) -> bool {
        let is_safe = match self.method {
            _ if self.attempts == 0 => true,
            Method::SendMessage => self.is_marked && self.arrived.elapsed() < REPLAY_WINDOW,
            // A second execution would fail or store a second copy.
            Method::ChangeInvisibleDuration
            | Method::RecallMessage
            | Method::ForwardMessageToDeadLetterQueue => false,
            _ => true,
        };
        is_safe && self.breaks < ATTEMPTS_MAX && Instant::now() < self.deadline
    }

    /// Sets the metadata of the next attempt, none of which is signed. Returns false if the attempt could store a duplicate.
    fn prepare(&mut self, is_idempotent: bool) -> bool {
        let (headers, elapsed) = (&mut self.head.metadata.0, self.arrived.elapsed());
        let value = |text: String| HeaderValue::try_from(text).expect("letters and digits");
        if let Some(timeout) = self.timeout.filter(|_| elapsed >= FAST_INTERVAL) {
            // The protocol allows eight digits.
            let left = timeout.saturating_sub(elapsed).as_millis().min(99_999_999);
            headers.insert("grpc-timeout", value(format!("{left}m")));
        }
        if self.method != Method::SendMessage {
            return true;
        }
        if self.attempts > 0 {
            headers.insert(REPLAY_MS, value(elapsed.as_millis().to_string()));
            return is_idempotent && elapsed < REPLAY_WINDOW;
        }
        // A client that has its own ID replays by itself.
        if is_idempotent && !headers.contains_key(SEND_ID) {
            headers.insert(SEND_ID, value(self.client.context.send_ids.next()));
            let topic = self.topic.insert(pins::topic_of(&self.message));
            headers.insert(ROUTE, self.client.pins.get(topic));
        }
        self.is_marked = is_idempotent;
        true
    }

    /// Pins the route of a broker that has not executed the send.
    fn redirect(&mut self, response: &Held) -> Result<(), Status> {
        (self.attempts, self.redirects) = (self.attempts - 1, self.redirects + 1);
        let pin = response.route().filter(|_| self.redirects <= ATTEMPTS_MAX);
        let (topic, pin) =
            self.topic.clone().zip(pin).ok_or_else(|| self.failure("found no stable route for the topic"))?;
        self.head.metadata.0.insert(ROUTE, pin.clone());
        self.client.pins.set(topic, pin);
        Ok(())
    }

    async fn attempt(&mut self, route: &Route) -> Result<Held, h2::Error> {
        let (response, mut request) = route.link.start(&self.head).await?;
        if self.attempts > 0 {
            self.client.context.counters.replays.increment();
        }
        self.attempts += 1;
        // The response tells whether a failure here matters.
        let _ = request.send_data(self.message.clone(), true);
        let (head, mut body) = response.await?.into_parts();
        let mut chunks = Vec::new();
        while let Some(chunk) = link::read(&mut body).await? {
            let Some(charge) = self.client.held.charge(chunk.len()) else {
                return Ok(Held { head, chunks, rest: Rest::Unread(chunk, body) });
            };
            chunks.push(charge.attach(chunk));
        }
        Ok(Held { head, chunks, rest: Rest::Trailers(body.trailers().await?) })
    }

    /// Waits until it is clear whether a leader change caused a server error.
    async fn is_failover(&self, route: &Route, client_id: &str) -> bool {
        let (target, since) = (&route.choice.target, Instant::now());
        let group = self.client.group(&route.choice);
        let Some(group) = group.filter(|group| group.view().is_raft()) else { return false };
        group.doubt();
        while Instant::now() < self.deadline && group.view().expects_leader {
            let now = self.client.choose(client_id);
            if now.is_some_and(|now| (&now.target.address, now.target.term) != (&target.address, target.term))
            {
                return true;
            }
            if group.confirmed_after(since) == Some(target.term) {
                break;
            }
            sleep(FAST_INTERVAL).await;
        }
        false
    }

    fn failure(&self, cause: &str) -> Status {
        let outcome = if self.attempts > 0 { "may or may not have been" } else { "was not" };
        Status::new(Code::InternalServerError, format!("the gateway {cause}; the call {outcome} executed"))
    }
}

/// A response that the client has not seen yet.
struct Held {
    head: Parts,
    chunks: Vec<Bytes>,
    rest: Rest,
}

enum Rest {
    /// `None` if the head has the gRPC status.
    Trailers(Option<HeaderMap>),
    /// The first chunk that did not fit, and those after it.
    Unread(Bytes, RecvStream),
}

impl Held {
    /// Returns the status code of a short response.
    fn code(&self) -> Option<Code> {
        link::code(frame::first_message(self.chunks.first()?)?.0)
    }

    /// Returns the route with which a broker has rejected a send.
    fn route(&self) -> Option<HeaderValue> {
        HeaderValue::try_from(link::status(frame::first_message(&self.chunks.concat())?.0)?.message).ok()
    }

    fn into_response(self, client: Arc<Client>, route: Route) -> Response<Body> {
        let chunks: Vec<_> = self.chunks.into_iter().map(|chunk| client.backlog.track(chunk)).collect();
        let rest = match self.rest {
            Rest::Trailers(None) if chunks.is_empty() => {
                return Response::from_parts(self.head, Body::empty());
            }
            Rest::Trailers(trailers) => stream::iter(trailers.map(Frame::trailers)).left_stream(),
            Rest::Unread(chunk, body) => stream_rest(client, route, chunk, body).right_stream(),
        };
        let frames = stream::iter(chunks).map(Frame::data).chain(rest);
        Response::from_parts(self.head, Body::new(StreamBody::new(frames.map(Ok::<_, Infallible>))))
    }
}

fn stream_rest(
    client: Arc<Client>,
    route: Route,
    first: Bytes,
    body: RecvStream,
) -> impl Stream<Item = Frame<Bytes>> + Send + 'static {
    stream::unfold(Some((client, route, Some(first), body)), |state| async move {
        let (client, route, first, mut body) = state?;
        let next = async {
            let chunk = if first.is_some() { first } else { link::read(&mut body).await.ok()? };
            Some(match chunk {
                Some(chunk) => {
                    let charge = client.streamed.wait_for(chunk.len()).await;
                    Frame::data(client.backlog.track(charge.attach(chunk)))
                }
                None => Frame::trailers(body.trailers().await.ok()??),
            })
        };
        let frame = tokio::select! {
            biased;
            frame = next => frame,
            () = client.lost(&route) => None,
        };
        let frame = frame.unwrap_or_else(|| {
            client.context.counters.failures.increment();
            let address = &route.choice.target.address;
            let error = tonic::Status::unavailable(format!(
                "the gateway lost broker {address} in the middle of a response"
            ));
            Frame::trailers(frame::trailers(Some(error)))
        });
        let state = frame.is_data().then_some((client, route, None, body));
        Some((frame, state))
    })
}
