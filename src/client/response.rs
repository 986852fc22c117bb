//! The decoders of responses, and the values that combine several parts of one.

use bytes::Bytes;
use quorate_base::message::key;
use quorate_base::model::TopicConfig;
use quorate_protocol::remoting::body::TopicQueueMappingDetail;
use quorate_protocol::remoting::header::{
    AddWritePermOfBrokerResponseHeader, PopMessageResponseHeader, PullMessageResponseHeader,
    SendMessageResponseHeader, WipeWritePermOfBrokerResponseHeader,
};
use quorate_protocol::remoting::{Command, ResponseCode};
use serde::Deserialize;
use serde::de::DeserializeOwned;

type Result<T> = std::result::Result<T, String>;

/// A server's configuration, as `.properties` text.
#[derive(Debug, Clone)]
pub struct Settings {
    pub bytes: Bytes,
    /// The same, with invalid UTF-8 replaced.
    pub text: String,
}

impl Settings {
    /// Returns a value as the server wrote it, without resolving escapes.
    pub fn get(&self, key: &str) -> Option<&str> {
        self.text.lines().find_map(|line| line.strip_prefix(key)?.strip_prefix('='))
    }
}

/// A response whose header describes its binary body.
#[derive(Debug)]
pub struct WithBody<H> {
    pub header: H,
    pub body: Bytes,
}

#[derive(Debug)]
pub struct Pulled {
    /// SUCCESS, or why there are no records.
    pub code: ResponseCode,
    pub header: PullMessageResponseHeader,
    pub records: Bytes,
}

#[derive(Debug)]
pub struct Sent {
    /// SUCCESS, or the guarantee that the stored message lacks.
    pub code: ResponseCode,
    pub header: SendMessageResponseHeader,
    pub region: Option<String>,
}

#[derive(Debug)]
pub struct MappedTopic {
    pub config: TopicConfig,
    /// Present for a static topic.
    pub mapping: Option<TopicQueueMappingDetail>,
}

pub(crate) fn json<T: DeserializeOwned>(response: &Command) -> Result<T> {
    response.json().map_err(|error| error.to_string())
}

/// A response without a body means that nothing matched.
pub(crate) fn optional_json<T: DeserializeOwned>(response: &Command) -> Result<Option<T>> {
    if response.body.is_empty() { Ok(None) } else { json(response).map(Some) }
}

/// Like [`optional_json`], but omits the parser's message, which may quote a password.
pub(crate) fn secret_json<T: DeserializeOwned>(response: &Command) -> Result<Option<T>> {
    optional_json(response).map_err(|_| "malformed user or ACL".to_owned())
}

pub(crate) fn header<H: DeserializeOwned>(response: &Command) -> Result<H> {
    response.header().map_err(|error| error.to_string())
}

pub(crate) fn with_body<H: DeserializeOwned>(response: &Command) -> Result<WithBody<H>> {
    Ok(WithBody { header: header(response)?, body: response.body.to_bytes() })
}

pub(crate) fn bytes(response: &Command) -> Result<Bytes> {
    Ok(response.body.to_bytes())
}

pub(crate) fn remark(response: &Command) -> Result<Option<String>> {
    Ok(response.remark.clone().filter(|remark| !remark.is_empty()))
}

pub(crate) fn settings(response: &Command) -> Result<Settings> {
    let bytes = response.body.to_bytes();
    Ok(Settings { text: String::from_utf8_lossy(&bytes).into_owned(), bytes })
}

pub(crate) fn pulled(response: &Command) -> Result<Pulled> {
    Ok(Pulled { code: code(response)?, header: header(response)?, records: response.body.to_bytes() })
}

/// Returns `None` if there was no message.
pub(crate) fn popped(response: &Command) -> Result<Option<WithBody<PopMessageResponseHeader>>> {
    let popped = || Ok(WithBody { header: header(response)?, body: response.body.to_bytes() });
    (code(response)? == ResponseCode::Success).then(popped).transpose()
}

pub(crate) fn sent(response: &Command) -> Result<Sent> {
    let region = response.ext_fields.get(key::MSG_REGION).map(str::to_owned);
    Ok(Sent { code: code(response)?, header: header(response)?, region })
}

pub(crate) fn mapped_topic(response: &Command) -> Result<MappedTopic> {
    #[derive(Deserialize)]
    #[serde(rename_all = "camelCase")]
    struct Mapped {
        mapping_detail: Option<TopicQueueMappingDetail>,
    }
    Ok(MappedTopic { mapping: json::<Mapped>(response)?.mapping_detail, config: json(response)? })
}

pub(crate) fn wiped_topics(response: &Command) -> Result<i32> {
    Ok(header::<WipeWritePermOfBrokerResponseHeader>(response)?.wipe_topic_count)
}

pub(crate) fn added_topics(response: &Command) -> Result<i32> {
    Ok(header::<AddWritePermOfBrokerResponseHeader>(response)?.add_topic_count)
}

fn code(response: &Command) -> Result<ResponseCode> {
    response.response_code().ok_or_else(|| format!("unknown response code {}", response.code))
}
