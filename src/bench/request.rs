//! Send requests, encoded once per queue.
//!
//! Two sends to a queue differ only in the opaque, the born timestamp and the unique keys. These have a fixed width, so a
//! request is a copy of its template with new digits.

use std::sync::atomic::{AtomicU64, Ordering};

use anyhow::{Context, Result};
use bytes::{Bytes, BytesMut};
use quorate_base::env::Clock;
use quorate_base::message::{BatchMessage, Properties, UniqueIds, encode_batch, key};
use quorate_base::model::MessageQueue;
use quorate_protocol::remoting::header::SendMessageHeaderV2;
use quorate_protocol::remoting::signature::{self, Credentials};
use quorate_protocol::remoting::{Command, RequestCode, frame};

/// The producer group and the consumer group of all loads.
pub(super) const GROUP: &str = "quorate_bench";
/// The lowest opaque, and the number of opaques. All of them have ten digits.
const OPAQUES: i32 = 1_000_000_000;
const OPAQUE_DIGITS: usize = 10;
const BORN_DIGITS: usize = 13;
/// A unique key ends with a time (8 digits) and a counter (4 digits).
const KEY_DIGITS: usize = 12;

/// Builds the requests of one load.
pub(super) struct Requests {
    clock: Clock,
    credentials: Option<Credentials>,
    unique_key: String,
    properties: String,
    counter: AtomicU64,
    is_batch: bool,
    body: Bytes,
    /// Where the unique keys of a batch's messages end in `body`.
    key_ends: Vec<usize>,
}

/// The frame of a request to one queue, without the body.
pub(super) struct Template {
    head: Vec<u8>,
    opaque_at: usize,
    born_at: usize,
    key_end: usize,
}

/// A clock reading, shared by the requests of one write.
#[derive(Clone, Copy)]
pub(super) struct Born {
    epoch_ms: u64,
    month_ms: u64,
}

impl Requests {
    /// Describes requests of `batch` messages with `size` bytes each. A batch of one is an ordinary send.
    pub(super) fn new(clock: Clock, credentials: Option<Credentials>, size: usize, batch: usize) -> Self {
        let address = quorate_config::local_address().into();
        let unique_key = UniqueIds::new(address, std::process::id(), clock.clone()).next();
        let mut properties = Properties::new("");
        properties.set(key::UNIQ_KEY, &unique_key);
        properties.set(key::WAIT, "true");
        let properties = properties.as_str().to_owned();
        let (mut body, mut key_ends) = (vec![b'x'; size], Vec::new());
        if batch > 1 {
            let message = encode_batch(&[BatchMessage { flag: 0, body: &body, properties: &properties }]);
            let key_end = end_of(&message, &unique_key).expect("a message contains its properties");
            key_ends.extend((0..batch).map(|number| number * message.len() + key_end));
            body = message.repeat(batch);
        }
        let (is_batch, counter) = (batch > 1, AtomicU64::new(0));
        Self { clock, credentials, unique_key, properties, counter, is_batch, body: body.into(), key_ends }
    }

    /// Returns an unsigned request whose unique keys are the same in every call.
    pub(super) fn command(&self, queue: &MessageQueue, born_ms: i64) -> Command {
        let mut header = SendMessageHeaderV2::new(GROUP, queue, &self.properties, born_ms);
        header.batch = Some(self.is_batch);
        let code = if self.is_batch { RequestCode::SendBatchMessage } else { RequestCode::SendMessageV2 };
        Command::request(code).with_header(&header).with_body(self.body.clone())
    }

    pub(super) fn template(&self, queue: &MessageQueue) -> Result<Template> {
        let mut command = self.command(queue, 1_000_000_000_000);
        command.opaque = OPAQUES;
        let mut head = Vec::new();
        command.encode_head(&mut head);
        let find = |text: &str| {
            end_of(&head, text).with_context(|| format!("encode a request for topic {}", queue.topic))
        };
        let (opaque_at, born_at) = (find("\"opaque\":")?, find("\"g\":\"")?);
        let key_end = find(&self.unique_key)?;
        Ok(Template { head, opaque_at, born_at, key_end })
    }

    pub(super) fn born(&self) -> Born {
        Born { epoch_ms: self.clock.now_ms().unsigned_abs(), month_ms: self.clock.month_ms().unsigned_abs() }
    }

    /// Appends the frame of a connection's request number `sequence`.
    pub(super) fn append(&self, template: &Template, sequence: u64, born: Born, out: &mut BytesMut) {
        let start = out.len();
        out.extend_from_slice(&template.head);
        out.extend_from_slice(&self.body);
        let (head, body) = out[start..].split_at_mut(template.head.len());
        let opaques = u64::from(OPAQUES.unsigned_abs());
        write_digits::<10>(&mut head[template.opaque_at..][..OPAQUE_DIGITS], opaques + sequence % opaques);
        write_digits::<10>(&mut head[template.born_at..][..BORN_DIGITS], born.epoch_ms);
        let mut counter = self.counter.fetch_add(1 + self.key_ends.len() as u64, Ordering::Relaxed);
        let mut renew_key = |bytes: &mut [u8], end: usize| {
            write_digits::<16>(&mut bytes[end - KEY_DIGITS..end], (born.month_ms << 16) | (counter & 0xFFFF));
            counter += 1;
        };
        renew_key(head, template.key_end);
        for &end in &self.key_ends {
            renew_key(body, end);
        }
        if let Some(credentials) = &self.credentials {
            let unsigned = Bytes::copy_from_slice(&out[start..]);
            let mut command = frame::decode_complete(unsigned).expect("a template is a valid frame");
            signature::sign(&mut command, credentials);
            out.truncate(start);
            out.extend_from_slice(&command.to_bytes());
        }
    }
}

/// Returns how many requests after request number `sequence` the request with this opaque was sent.
pub(super) fn distance(sequence: u64, opaque: i32) -> Option<usize> {
    let opaques = u64::from(OPAQUES.unsigned_abs());
    let number = u64::try_from(opaque).ok()?.checked_sub(opaques).filter(|number| *number < opaques)?;
    usize::try_from((number + opaques - sequence % opaques) % opaques).ok()
}

/// Returns the position after the last occurrence of `text`.
fn end_of(bytes: &[u8], text: &str) -> Option<usize> {
    bytes.windows(text.len()).rposition(|window| window == text.as_bytes()).map(|at| at + text.len())
}

/// Fills `digits` with the lowest digits of `number`.
fn write_digits<const BASE: u64>(digits: &mut [u8], mut number: u64) {
    for digit in digits.iter_mut().rev() {
        *digit = b"0123456789ABCDEF"[(number % BASE) as usize];
        number /= BASE;
    }
}

#[cfg(test)]
mod tests {
    use std::collections::HashSet;

    use quorate_base::message::decode_batch;
    use quorate_base::model::Topic;

    use super::*;

    const NOW_MS: i64 = 1_774_994_412_345;

    fn queue() -> MessageQueue {
        MessageQueue { broker_name: "\"opaque\":\"g\":\"".into(), queue_id: 3, topic: Topic::new("Orders") }
    }

    fn encode(requests: &Requests, sequences: &[u64]) -> Vec<Command> {
        let (template, mut out) = (requests.template(&queue()).unwrap(), BytesMut::new());
        for &sequence in sequences {
            requests.append(&template, sequence, requests.born(), &mut out);
        }
        let commands = std::iter::from_fn(|| frame::decode(&mut out, usize::MAX).unwrap()).collect();
        assert!(out.is_empty());
        commands
    }

    #[test]
    fn a_request_from_a_template_equals_one_that_is_encoded_field_by_field() {
        let clock = Clock::manual(NOW_MS);
        let requests = Requests::new(clock.clone(), None, 5, 1);
        let ids = UniqueIds::new(quorate_config::local_address().into(), std::process::id(), clock);
        let expected = [1_000_000_007, 1_000_000_008].map(|opaque| {
            let mut properties = Properties::new("");
            properties.set(key::UNIQ_KEY, &ids.next());
            properties.set(key::WAIT, "true");
            let header = SendMessageHeaderV2::new(GROUP, &queue(), properties.as_str(), NOW_MS);
            let request = Command::request(RequestCode::SendMessageV2).with_header(&header);
            Command { opaque, ..request.with_body(b"xxxxx".to_vec()) }.to_bytes()
        });
        let actual: Vec<_> = encode(&requests, &[7, 8]).iter().map(Command::to_bytes).collect();
        assert_eq!(actual, expected);
    }

    #[test]
    fn signed_batches_have_a_unique_key_for_each_message() {
        let credentials = Credentials::new("user", "secret");
        let requests = Requests::new(Clock::manual(NOW_MS), Some(credentials.clone()), 2, 3);
        let mut properties = HashSet::new();
        for command in encode(&requests, &[0, 1]) {
            assert!(signature::verify(&command, &credentials.secret_key));
            assert_eq!(command.request_code(), Some(RequestCode::SendBatchMessage));
            assert_eq!(command.header::<SendMessageHeaderV2>().unwrap().batch, Some(true));
            let body = command.body.to_bytes();
            for message in decode_batch(&body).unwrap() {
                assert_eq!(message.body, b"xx");
                properties.insert(message.properties.to_owned());
            }
        }
        assert_eq!(properties.len(), 6);
    }

    #[test]
    fn responses_find_their_requests_when_the_opaque_wraps() {
        let requests = Requests::new(Clock::manual(NOW_MS), None, 1, 1);
        let commands = encode(&requests, &[999_999_999, 1_000_000_000, 1_000_000_001]);
        let found: Vec<_> = commands.iter().map(|command| distance(999_999_999, command.opaque)).collect();
        assert_eq!(found, [Some(0), Some(1), Some(2)]);
        assert_eq!([-1, 0, i32::MAX].map(|opaque| distance(0, opaque)), [None; 3]);
    }
}
