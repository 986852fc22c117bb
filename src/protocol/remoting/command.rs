//! One request or response, apart from how it looks on the wire (`frame/`).

use std::cell::Cell;

use quorate_base::fields::{self, Booleans};
use quorate_base::model::limits;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::body::Body;
use super::code::{RequestCode, ResponseCode};
use super::ext_fields::ExtFields;
use super::json;

/// The memory that a request body of any size may take when it is decoded.
const DECODED_BYTES_MIN: usize = 1 << 20;
/// The memory that each byte of a larger body may take. An entry that has only its name takes about half of it.
const DECODED_PER_BYTE: usize = 16;

/// The response field that holds warnings, one per line.
const WARNINGS: &str = "warnings";

/// Why a header could not be read; names the field.
pub use quorate_base::fields::Error as HeaderError;

/// `MQVersion` ordinals: what peers say they are, and which of them behave differently.
pub mod version {
    /// RocketMQ 5.5.0, which every header of ours names.
    pub const CURRENT: i32 = 513;
    /// From here on brokers register with a `RegisterBrokerBody`, before it with a plain topic table.
    pub const V3_0_11: i32 = 37;
    /// From here on clients take a reset of offsets.
    pub const V3_0_7_SNAPSHOT: i32 = 28;
    /// From here on clients tell of their state and consume directly.
    pub const V3_1_8_SNAPSHOT: i32 = 62;
    /// From here on the `maxReconsumeTimes` of a send counts.
    pub const V3_4_9: i32 = 121;
    /// From here on route answers are standard JSON.
    pub const V4_9_4: i32 = 401;
    /// From here on a compressed registration ends with a section on static topics.
    pub const V5_0_0: i32 = 413;
    /// Later Java clients reconnect and repeat a request that gets GO_AWAY.
    pub const V5_3_1: i32 = 475;

    /// Returns Java's name of a version. Source: RocketMQ `MQVersion.getVersionDesc`.
    ///
    /// From 4.0.0 on every release has two numbers, that of its snapshot first; the numbers of 3.x follow no rule and
    /// are shown as they are.
    pub fn name(version: i32) -> String {
        const V4_0_0_SNAPSHOT: i32 = 212;
        const HIGHER_VERSION: i32 = 612;
        if version >= HIGHER_VERSION {
            return "HIGHER_VERSION".into();
        }
        if version < V4_0_0_SNAPSHOT {
            return format!("V3({version})");
        }
        let number = version - V4_0_0_SNAPSHOT;
        let release = number / 2;
        let snapshot = if number % 2 == 0 { "_SNAPSHOT" } else { "" };
        format!("V{}_{}_{}{snapshot}", 4 + release / 100, release / 10 % 10, release % 10)
    }
}

/// The language of a client. Source: RocketMQ `LanguageCode`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
#[expect(missing_docs, reason = "names of languages")]
pub enum Language {
    Java,
    Cpp,
    Dotnet,
    Python,
    Delphi,
    Erlang,
    Ruby,
    /// Also stands for names and numbers that RocketMQ 5.5.0 does not know.
    Other,
    Http,
    Go,
    Php,
    Oms,
    Rust,
    NodeJs,
}

const LANGUAGES: [(Language, u8, &str); 14] = [
    (Language::Java, 0, "JAVA"),
    (Language::Cpp, 1, "CPP"),
    (Language::Dotnet, 2, "DOTNET"),
    (Language::Python, 3, "PYTHON"),
    (Language::Delphi, 4, "DELPHI"),
    (Language::Erlang, 5, "ERLANG"),
    (Language::Ruby, 6, "RUBY"),
    (Language::Other, 7, "OTHER"),
    (Language::Http, 8, "HTTP"),
    (Language::Go, 9, "GO"),
    (Language::Php, 10, "PHP"),
    (Language::Oms, 11, "OMS"),
    (Language::Rust, 12, "RUST"),
    (Language::NodeJs, 13, "NODE_JS"),
];

impl Language {
    /// Returns Java's name.
    #[inline]
    pub fn name(self) -> &'static str {
        LANGUAGES.iter().find(|(language, ..)| *language == self).map_or("OTHER", |(.., name)| name)
    }

    /// Returns the number of the compact header.
    pub fn number(self) -> u8 {
        LANGUAGES.iter().find(|(language, ..)| *language == self).map_or(7, |(_, number, _)| *number)
    }

    #[inline]
    pub(super) fn from_name(name: &str) -> Self {
        LANGUAGES.iter().find(|(.., known)| *known == name).map_or(Self::Other, |(language, ..)| *language)
    }

    pub(super) fn from_number(number: u8) -> Self {
        LANGUAGES
            .iter()
            .find(|(_, known, _)| *known == number)
            .map_or(Self::Other, |(language, ..)| *language)
    }
}

impl Serialize for Language {
    fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(self.name())
    }
}

impl<'de> serde::Deserialize<'de> for Language {
    fn deserialize<D: serde::Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        String::deserialize(deserializer).map(|name| Self::from_name(&name))
    }
}

/// How the header of a frame is encoded.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum SerializeType {
    /// Type byte 0: a JSON object.
    #[default]
    Json,
    /// Type byte 1, `ROCKETMQ`: binary. Its code has 16 bits, so codes above 32767 do not survive it.
    Binary,
}

/// One request or response.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Command {
    /// A [`RequestCode`] or [`ResponseCode`]; peers may send other numbers too.
    pub code: i32,
    /// What the sender is written in.
    pub language: Language,
    /// `MQVersion` ordinal of the sender.
    pub version: i32,
    /// Ties a response to its request. Set by the connection on the way out.
    pub opaque: i32,
    /// Bit 0: response; bit 1: one-way.
    pub flag: i32,
    /// Error text.
    pub remark: Option<String>,
    /// The header's fields.
    pub ext_fields: ExtFields,
    /// What follows the header.
    pub body: Body,
    /// How the header was or will be encoded. Answers are sent in the type of their request.
    pub serialize_type: SerializeType,
}

/// Room that is made at once for the texts of a header.
const HEADER_BYTES: usize = 256;

/// The ext field with the addresses for which a request was relayed, separated by commas. It is not signed, and grants nothing.
pub const RELAYED_FOR: &str = "quorateRelayedFor";

impl Command {
    /// Records that the sender passes this request on for `client`, so that protected mode judges that address too.
    pub fn relay_for(&mut self, client: std::net::IpAddr) {
        let list = match self.ext_fields.get(RELAYED_FOR) {
            Some(earlier) => format!("{client},{earlier}"),
            None => client.to_string(),
        };
        self.ext_fields.set(RELAYED_FOR, &list);
    }

    const RESPONSE: i32 = 1;
    const ONEWAY: i32 = 2;
    /// The ext field of a one-way request that was forwarded as a two-way one.
    const UNAWAITED: &str = "quorateUnawaited";

    /// Makes a request.
    ///
    /// It says that its sender is written in Java: the name `RUST` is unknown to 4.x peers, `JAVA` surprises nobody.
    pub fn request(code: RequestCode) -> Self {
        Self::new(code.number(), 0)
    }

    /// Makes a response.
    #[inline]
    pub fn response(code: ResponseCode) -> Self {
        Self::new(code.number(), Self::RESPONSE)
    }

    /// Makes the answer to a request whose code nobody serves.
    pub fn not_supported(code: i32) -> Self {
        // The leading blank is Java's.
        Self::response(ResponseCode::RequestCodeNotSupported)
            .with_remark(format!(" request type {code} not supported"))
    }

    #[inline]
    fn new(code: i32, flag: i32) -> Self {
        Self {
            code,
            language: Language::Java,
            version: version::CURRENT,
            opaque: 0,
            flag,
            remark: None,
            ext_fields: ExtFields::new(),
            body: Body::Empty,
            serialize_type: SerializeType::Json,
        }
    }

    /// Adds warnings for the operator to a successful response. Apache RocketMQ's tools ignore them.
    pub fn with_warnings(self, warnings: &[String]) -> Self {
        if warnings.is_empty() {
            return self;
        }
        let lines: Vec<_> = warnings.iter().map(|warning| warning.replace('\n', "\\n")).collect();
        self.with_field(WARNINGS, lines.join("\n"))
    }

    pub fn warnings(&self) -> impl Iterator<Item = &str> {
        self.ext_fields.get(WARNINGS).unwrap_or_default().lines()
    }

    /// Sets the remark.
    pub fn with_remark(mut self, remark: impl Into<String>) -> Self {
        self.remark = Some(remark.into());
        self
    }

    /// Sets the body.
    pub fn with_body(mut self, body: impl Into<Body>) -> Self {
        self.body = body.into();
        self
    }

    /// Sets a JSON body in fastjson's dialect.
    pub fn with_json<T: Serialize + ?Sized>(self, value: &T) -> Self {
        self.with_body(json::to_vec(value))
    }

    /// Adds the fields of a header struct.
    pub fn with_header<H: Serialize>(mut self, header: &H) -> Self {
        self.ext_fields.reserve(HEADER_BYTES);
        // The names of a struct are distinct.
        let is_first = self.ext_fields.is_empty();
        let table = self.ext_fields.table();
        fields::write_fields(header, &mut |key, value| {
            if is_first { table.push(key, value) } else { table.set(key, value) }
        })
        .expect("a header is a flat struct of texts, numbers and booleans");
        self
    }

    /// Adds one field.
    #[inline]
    pub fn with_field(mut self, key: impl AsRef<str>, value: impl AsRef<str>) -> Self {
        self.ext_fields.set(key.as_ref(), value.as_ref());
        self
    }

    /// Marks the request's queue ID as physical. Otherwise it is logical if the topic is static.
    pub fn physical(self) -> Self {
        self.with_field("lo", "false")
    }

    /// See [`Command::physical`].
    #[inline]
    pub fn is_physical(&self) -> bool {
        self.ext_fields.get("lo").is_some() && !self.ext_fields.is_true("lo")
    }

    /// Reads the header's fields as a struct. Unknown fields are ignored; a value which is not of its field's type
    /// and a required field that is absent are errors. An empty value that is not of its field's type counts as absent.
    pub fn header<'a, H: Deserialize<'a>>(&'a self) -> Result<H, HeaderError> {
        let mut absent: Vec<String> = Vec::new();
        loop {
            let is_present =
                |(key, value): &(&str, &str)| !value.is_empty() || !absent.iter().any(|name| name == key);
            let header = fields::from_fields(self.ext_fields.iter().filter(is_present), Booleans::Lenient);
            match header {
                // Only the deserializer knows the type of a field.
                Err(fields::Error::Value { field, value, .. })
                    if value.is_empty() && !absent.contains(&field) =>
                {
                    absent.push(field);
                }
                header => return header,
            }
        }
    }

    /// Reads the body as JSON, in fastjson's dialect. An empty body is an error, and so is a request body
    /// that would take too much memory.
    pub fn json<T: DeserializeOwned>(&self) -> Result<T, json::Error> {
        let body = self.body.to_bytes();
        if self.is_response() {
            return json::from_slice(&body);
        }
        let decoded = Cell::new(0);
        let limit = limits::DECODED_BODY.at_most(DECODED_BYTES_MIN.max(DECODED_PER_BYTE * body.len()));
        let value = json::from_slice_metered(&body, &|bytes| {
            decoded.set(decoded.get() + bytes);
            limit.check(decoded.get()).is_ok()
        });
        limit.check(decoded.get()).map_err(|error| json::Error::Shape(error.to_string()))?;
        value
    }

    /// Returns what the request asks for, if the number is known.
    #[inline]
    pub fn request_code(&self) -> Option<RequestCode> {
        RequestCode::try_from(self.code).ok()
    }

    /// Returns how the request ended, if the number is known.
    pub fn response_code(&self) -> Option<ResponseCode> {
        ResponseCode::try_from(self.code).ok()
    }

    /// True for an answer, false for a request.
    #[inline]
    pub fn is_response(&self) -> bool {
        self.flag & Self::RESPONSE != 0
    }

    /// True if the sender does not want an answer.
    #[inline]
    pub fn is_oneway(&self) -> bool {
        self.flag & Self::ONEWAY != 0
    }

    /// True if the sender does not wait for an answer, though it may have to get one.
    #[inline]
    pub fn is_unawaited(&self) -> bool {
        use RequestCode::{EndTransaction, UpdateConsumerOffset};
        // The Go client (2.1.2) does not mark what it sends one-way. Other programs in Go may wait for the same, so it is answered.
        let is_unmarked = self.language == Language::Go
            && matches!(self.request_code(), Some(EndTransaction | UpdateConsumerOffset));
        self.is_oneway() || is_unmarked || self.ext_fields.get(Self::UNAWAITED).is_some()
    }

    pub(super) fn mark_response(&mut self) {
        self.flag |= Self::RESPONSE;
    }

    pub fn mark_oneway(&mut self) {
        self.flag |= Self::ONEWAY;
    }

    /// Asks for a response to a one-way request, which is otherwise still executed as one.
    pub fn confirm_oneway(&mut self) {
        self.clear_oneway();
        self.ext_fields.set(Self::UNAWAITED, "true");
    }

    pub fn clear_oneway(&mut self) {
        self.flag &= !Self::ONEWAY;
    }
}

/// The fields that every header of a 5.x client may have. Source: RocketMQ `RpcRequestHeader`, `TopicRequestHeader`.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct RpcFields {
    /// `bname`: the broker group that is meant.
    pub broker_name: Option<String>,
    /// `ns`: the namespace.
    pub namespace: Option<String>,
    /// `nsd`: names already carry the namespace.
    pub namespaced: bool,
    /// `oway`: one-way.
    pub oneway: bool,
    /// `lo`: the queue number is that of a static topic.
    pub logical: bool,
}

impl RpcFields {
    /// Reads the fields of a request.
    pub fn of(request: &Command) -> Self {
        let fields = &request.ext_fields;
        Self {
            broker_name: fields.get("bname").map(str::to_owned),
            namespace: fields.get("ns").map(str::to_owned),
            namespaced: fields.is_true("nsd"),
            oneway: fields.is_true("oway"),
            logical: fields.is_true("lo"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn languages_have_java_s_names_and_numbers() {
        assert_eq!((Language::NodeJs.name(), Language::NodeJs.number()), ("NODE_JS", 13));
        assert_eq!(Language::from_name("GO"), Language::Go);
        assert_eq!(Language::from_name("COBOL"), Language::Other);
        assert_eq!(Language::from_number(200), Language::Other);
    }

    #[test]
    fn rpc_fields_are_read_beside_the_header() {
        let request =
            Command::request(RequestCode::PullMessage).with_field("bname", "b").with_field("lo", "true");
        let fields = RpcFields::of(&request);
        assert_eq!(
            fields,
            RpcFields { broker_name: Some("b".into()), logical: true, ..RpcFields::default() }
        );
    }

    #[test]
    fn the_go_client_does_not_wait_for_what_it_should_mark_as_one_way() {
        use RequestCode::{EndTransaction, SendMessage, UpdateConsumerOffset};
        for (language, code, expected) in [
            (Language::Go, EndTransaction, true),
            (Language::Go, UpdateConsumerOffset, true),
            (Language::Go, SendMessage, false),
            (Language::Java, EndTransaction, false),
        ] {
            let request = Command { language, ..Command::request(code) };
            assert_eq!(request.is_unawaited(), expected, "{language:?} {code}");
            assert!(!request.is_oneway());
        }
    }

    #[test]
    fn unsupported_code_is_answered_with_java_s_words() {
        let response = Command::not_supported(999);
        assert_eq!((response.code, response.is_response()), (3, true));
        assert_eq!(response.remark.unwrap(), " request type 999 not supported");
    }
}
