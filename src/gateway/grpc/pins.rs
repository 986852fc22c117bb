//! The routes that a client's sends carry, so that a replay chooses the group of the first attempt. See docs/design/grpc.md.

use std::collections::HashMap;
use std::sync::Mutex;

use hyper::header::HeaderValue;
use prost::Message;
use quorate_base::env::lock;
use quorate_grpc::{frame, pb};

/// The limit for one connection. A send to a topic without a pin costs one more round trip.
const TOPICS_MAX: usize = 1024;

/// By topic.
#[derive(Default)]
pub(super) struct Pins(Mutex<HashMap<String, HeaderValue>>);

impl Pins {
    /// Returns the empty text if no broker has told the route yet.
    pub(super) fn get(&self, topic: &str) -> HeaderValue {
        lock(&self.0).get(topic).cloned().unwrap_or(HeaderValue::from_static(""))
    }

    pub(super) fn set(&self, topic: String, pin: HeaderValue) {
        let mut pins = lock(&self.0);
        if pins.len() >= TOPICS_MAX {
            pins.clear();
        }
        pins.insert(topic, pin);
    }
}

/// A `SendMessageRequest` whose messages are merged, without their bodies.
#[derive(Message)]
struct Request {
    #[prost(message, optional, tag = "1")]
    messages: Option<Addressed>,
}

#[derive(Message)]
struct Addressed {
    #[prost(message, optional, tag = "1")]
    topic: Option<pb::Resource>,
}

/// Returns the topic of an encoded `SendMessageRequest`, or the empty text if the broker will reject it.
pub(super) fn topic_of(request: &[u8]) -> String {
    let topic = || Request::decode(frame::first_message(request)?.0).ok()?.messages?.topic;
    topic().map(|topic| topic.name).unwrap_or_default()
}
