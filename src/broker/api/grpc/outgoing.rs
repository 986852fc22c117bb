//! Validates a producer's message, and converts it to the body and the properties of a record.
//!
//! The limits and their status codes are the defaults of Apache RocketMQ's proxy.

use bytes::Bytes;
use quorate_base::message::compression::{DecompressError, inflate};
use quorate_base::message::{PROPERTIES_MAX, Properties, key};
use quorate_grpc::Status;
use quorate_grpc::pb::{self, Code, MessageType};

use super::topic::check_lite_name;
use crate::context::Context;

const USER_PROPERTIES_MAX: usize = 128;
/// Applies to the names and values of the user properties, the tag and the keys together.
const USER_BYTES_MAX: usize = 16 << 10;
const MESSAGE_GROUP_BYTES_MAX: usize = 63;
const RECOVERY_SECONDS_MAX: i64 = 3600;

pub(super) const BORN_HOST: &str = key::GRPC_BORN_HOST;
pub(super) const TRACE_CONTEXT: &str = "TRACE_CONTEXT";
pub(super) const CHECK_IMMUNITY: &str = "CHECK_IMMUNITY_TIME_IN_SECONDS";

/// The names that Apache RocketMQ reserves.
#[rustfmt::skip]
const RESERVED: [&str; 51] = [
    "1ST_POP_TIME", "ARRIVE_TIME", "BORN_TIMESTAMP", "BUYER_ID", "CLUSTER", "CONSUME_START_TIME", "CORRECTION_FLAG",
    "CORRELATION_ID", "DELAY", "DLQ_ORIGIN_MESSAGE_ID", "DLQ_ORIGIN_TOPIC", "DUP_INFO", "EXTEND_UNIQ_INFO",
    "INNER_MULTI_QUEUE_OFFSET", "INSTANCE_ID", "KEYS", "MAX_OFFSET", "MAX_RECONSUME_TIMES", "MIN_OFFSET", "MQ2_FLAG",
    "MSG_REGION", "MSG_TYPE", "ORIGIN_MESSAGE_ID", "PGROUP", "POP_CK", "POP_CK_OFFSET", "PUSH_REPLY_TIME", "REAL_QID",
    "REAL_TOPIC", "RECONSUME_TIME", "REPLY_TO_CLIENT", "RETRY_TOPIC", "TAGS", "TIMER_DELAY_LEVEL", "TIMER_DELAY_MS",
    "TIMER_DELAY_SEC", "TIMER_DELIVER_MS", "TIMER_DEL_UNIQKEY", "TIMER_DEQUEUE_MS", "TIMER_ENQUEUE_MS", "TIMER_OUT_MS",
    "TIMER_ROLL_TIMES", "TRACE_ON", "TRANSFER_FLAG", "TRAN_MSG", "TRAN_PREPARED_QUEUE_OFFSET", "TTL", "UNIQ_KEY", "WAIT",
    "__BORNHOST", "__CRC32#",
];
/// These would bypass the choice of the queue, the type check or the permissions of light queues.
const ROUTING: [&str; 4] = [key::SHARDING_KEY, key::PRIORITY, key::LITE_TOPIC, key::INNER_MULTI_DISPATCH];

/// A valid message.
pub(super) struct Outgoing {
    pub(super) id: String,
    pub(super) message_type: MessageType,
    /// The message group or the lite topic, which selects the queue.
    pub(super) message_group: Option<String>,
    /// Not a property, because it differs between an SDK's retries, and `enableIdempotentSend` compares the properties.
    pub(super) born_ms: i64,
    pub(super) properties: String,
    pub(super) body: Bytes,
    /// Whether [`Self::decompress`] has to be called.
    pub(super) is_compressed: bool,
}

impl Outgoing {
    pub(super) fn of(context: &Context, message: pb::Message) -> Result<Self, Status> {
        let pb::Message { topic, user_properties, system_properties, body } = message;
        let system = system_properties.unwrap_or_default();
        check_body(body.len(), context.config().max_message_size)?;
        if user_properties.len() > USER_PROPERTIES_MAX {
            let count = user_properties.len();
            let reason =
                format!("the message has {count} user properties, but the limit is {USER_PROPERTIES_MAX}");
            return Err(Status::new(Code::MessagePropertiesTooLarge, reason));
        }
        let user_bytes = user_properties.iter().map(|(name, value)| name.len() + value.len()).sum::<usize>()
            + system.keys.iter().chain(&system.tag).map(String::len).sum::<usize>();
        check_size("the user properties, the tag and the keys", user_bytes, USER_BYTES_MAX)?;

        let mut properties = Properties::new("");
        for (name, value) in &user_properties {
            check_user_property(name, value)?;
            properties.set(name, value);
        }
        set_identity(&system, &mut properties)?;
        let message_type = set_delivery(context, &system, &mut properties)?;
        if message_type == MessageType::Transaction {
            // The broker finds the producers for a transaction check by this name.
            properties.set(key::PGROUP, &topic.unwrap_or_default().name);
        }
        check_size("all properties", properties.as_str().len(), PROPERTIES_MAX)?;
        Ok(Self {
            is_compressed: system.body_encoding() == pb::Encoding::Gzip,
            born_ms: system.born_timestamp.map_or_else(|| context.clock.now_ms(), millis),
            id: system.message_id,
            message_type,
            message_group: system
                .lite_topic
                .into_iter()
                .chain(system.message_group)
                .find(|name| !name.is_empty()),
            properties: properties.into_string(),
            body,
        })
    }

    /// Replaces a compressed body by its content, because no remoting client can read gzip. Some SDKs label zlib as GZIP.
    ///
    /// `room` is what the request's other messages have left of `maxMessageSize`.
    pub(super) fn decompress(&mut self, room: usize, max: u32) -> Result<(), Status> {
        let body = inflate(&self.body, room).map_err(|error| match error {
            DecompressError::TooLarge(_) => Status::new(
                Code::MessageBodyTooLarge,
                format!("the decompressed body exceeds maxMessageSize, which is {max} bytes"),
            ),
            error => Status::new(
                Code::MessageCorrupted,
                format!("the body's encoding is GZIP, but it cannot be decompressed: {error}"),
            ),
        })?;
        check_body(body.len(), max)?;
        (self.body, self.is_compressed) = (body.into(), false);
        Ok(())
    }
}

pub(super) fn check_body(bytes: usize, max: u32) -> Result<(), Status> {
    if bytes == 0 {
        return Err(Status::new(Code::MessageBodyEmpty, "the message body is empty; send at least one byte"));
    }
    if bytes > max as usize {
        let reason = format!("the message body is {bytes} bytes, but maxMessageSize is {max}");
        return Err(Status::new(Code::MessageBodyTooLarge, reason));
    }
    Ok(())
}

/// Sets the properties that identify a message and its origin.
fn set_identity(system: &pb::SystemProperties, properties: &mut Properties<'_>) -> Result<(), Status> {
    if let Some(tag) = given(system.tag.as_deref()) {
        check_text(Code::IllegalMessageTag, "the tag", tag)?;
        if tag.contains('|') {
            return Err(Status::new(
                Code::IllegalMessageTag,
                "the tag contains '|', which separates tags in a filter",
            ));
        }
        properties.set(key::TAGS, tag);
    }
    let keys: Vec<&str> = system.keys.iter().filter_map(|key| given(Some(key.as_str()))).collect();
    if !keys.is_empty() {
        keys.iter().try_for_each(|key| check_text(Code::IllegalMessageKey, "a key", key))?;
        properties.set(key::KEYS, &keys.join(" "));
    }
    check_text(Code::IllegalMessageId, "the message ID", &system.message_id)?;
    properties.set(key::UNIQ_KEY, &system.message_id);
    for (name, value) in
        [(BORN_HOST, Some(system.born_host.as_str())), (TRACE_CONTEXT, system.trace_context.as_deref())]
    {
        if let Some(value) = given(value) {
            properties.set(name, value);
        }
    }
    Ok(())
}

/// Sets the properties that control the delivery, and returns the type that they amount to.
fn set_delivery(
    context: &Context,
    system: &pb::SystemProperties,
    properties: &mut Properties<'_>,
) -> Result<MessageType, Status> {
    // A later type takes precedence.
    let mut message_type = MessageType::Normal;
    if let Some(priority) = system.priority {
        if priority < 0 {
            return Err(Status::new(
                Code::BadRequest,
                format!("the priority is {priority}, but the minimum is 0"),
            ));
        }
        properties.set(key::PRIORITY, &priority.to_string());
        message_type = MessageType::Priority;
    }
    if let Some(name) = given(system.message_group.as_deref()) {
        check_text(Code::IllegalMessageGroup, "the message group", name)?;
        if name.len() > MESSAGE_GROUP_BYTES_MAX {
            let reason = format!(
                "the message group is {} bytes, but the limit is {MESSAGE_GROUP_BYTES_MAX}",
                name.len()
            );
            return Err(Status::new(Code::IllegalMessageGroup, reason));
        }
        properties.set(key::SHARDING_KEY, name);
        message_type = MessageType::Fifo;
    }
    if let Some(deliver_ms) = system.delivery_timestamp.map(millis) {
        let (delay_ms, max) =
            (deliver_ms.saturating_sub(context.delivery_now_ms()), context.config().timer_max_delay_sec);
        if u64::try_from(delay_ms).is_ok_and(|delay_ms| delay_ms > max.saturating_mul(1000)) {
            let reason = format!("the delay is {delay_ms} ms, but timerMaxDelaySec is {max}");
            return Err(Status::new(Code::IllegalDeliveryTime, reason));
        }
        properties.set(key::TIMER_DELIVER_MS, &deliver_ms.to_string());
        message_type = MessageType::Delay;
    }
    if system.message_type() == MessageType::Transaction {
        if let Some(seconds) = system.orphaned_transaction_recovery_duration.map(|duration| duration.seconds)
        {
            if !(0..=RECOVERY_SECONDS_MAX).contains(&seconds) {
                let reason = format!(
                    "the transaction recovery duration is {seconds} s, but it must be 0 to {RECOVERY_SECONDS_MAX} s"
                );
                return Err(Status::new(Code::BadRequest, reason));
            }
            properties.set(CHECK_IMMUNITY, &seconds.to_string());
        }
        properties.set(key::TRAN_MSG, "true");
        message_type = MessageType::Transaction;
    }
    if let Some(name) =
        given(system.lite_topic.as_deref()).or((system.message_type() == MessageType::Lite).then_some(""))
    {
        check_lite_name(name)?;
        if message_type != MessageType::Normal {
            let reason =
                "a message of a lite topic can have no message group, delivery time, priority or transaction";
            return Err(Status::new(Code::MessagePropertyConflictWithType, reason));
        }
        properties.set(key::LITE_TOPIC, name);
        message_type = MessageType::Lite;
    }
    Ok(message_type)
}

/// Returns whether a name belongs to a system property.
pub(super) fn is_reserved(name: &str) -> bool {
    RESERVED.contains(&name) || ROUTING.contains(&name)
}

fn check_user_property(name: &str, value: &str) -> Result<(), Status> {
    let reason = if is_reserved(name) {
        format!("the property name {name} is reserved")
    } else if name.is_empty() {
        "a property name is empty".to_owned()
    } else if has_control(name) || has_control(value) {
        format!("the property {name:?} contains a control character")
    } else {
        return Ok(());
    };
    Err(Status::new(Code::IllegalMessagePropertyKey, reason))
}

fn check_text(code: Code, what: &str, text: &str) -> Result<(), Status> {
    if text.trim().is_empty() {
        return Err(Status::new(code, format!("{what} is blank")));
    }
    if has_control(text) {
        return Err(Status::new(code, format!("{what} contains a control character")));
    }
    Ok(())
}

fn has_control(text: &str) -> bool {
    // The compiler vectorizes the first test, which has no early exit.
    let is_printable_ascii = text.bytes().fold(true, |all, byte| all & (b' '..=b'~').contains(&byte));
    !is_printable_ascii && text.contains(char::is_control)
}

fn check_size(what: &str, bytes: usize, max: usize) -> Result<(), Status> {
    if bytes > max {
        let reason = format!("{what} are {bytes} bytes, but the limit is {max}");
        return Err(Status::new(Code::MessagePropertiesTooLarge, reason));
    }
    Ok(())
}

/// SDKs send an empty text for a field that is not set.
fn given(text: Option<&str>) -> Option<&str> {
    text.filter(|text| !text.is_empty())
}

fn millis(time: prost_types::Timestamp) -> i64 {
    time.seconds.saturating_mul(1000).saturating_add(i64::from(time.nanos / 1_000_000))
}
