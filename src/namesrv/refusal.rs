//! Why a request was refused, and how that looks on the wire: the one table of response codes.

use quorate_auth::Denied;
use quorate_base::model::Topic;
use quorate_base::model::limits::Exceeded;
use quorate_config as config;
use quorate_protocol::remoting::body::RegisterBodyError;
use quorate_protocol::remoting::{Command, HeaderError, ResponseCode, json};

use super::kv;
use super::routes::Refused;

/// Why a request was refused. The texts are Java's where Java has one.
#[derive(Debug, thiserror::Error)]
pub(super) enum Refusal {
    #[error("{0}")]
    Header(#[from] HeaderError),
    #[error("cannot decode the request body: {0}")]
    Body(#[from] json::Error),
    #[error("Failed to decode RegisterBrokerBody, {0}")]
    Registration(#[from] RegisterBodyError),
    #[error("crc32 not match")]
    Crc,
    #[error("register broker failed")]
    NotRegistered,
    #[error("{0}")]
    Limit(#[from] Exceeded),
    #[error("{0}")]
    OverBudget(Exceeded),
    #[error("namespace or key is null")]
    NoNamespaceOrKey,
    #[error("No config item, Namespace: {0} Key: {1}")]
    NoItem(String, String),
    #[error("No config item, Namespace: {0}")]
    NoNamespace(String),
    #[error(
        "No topic route info in name server for the topic: {0}\nSee https://rocketmq.apache.org/docs/bestPractice/06FAQ for further details."
    )]
    NoRoute(Topic),
    #[error("name server not ready")]
    NotReady,
    #[error("disable")]
    Disabled,
    #[error("{0}")]
    Kv(#[from] kv::Error),
    #[error("{0}")]
    BlackListed(config::Error),
    #[error("{0}")]
    Denied(#[from] Denied),
    #[error("{0}")]
    Protected(String),
    #[error("a broker of {0} is registered; stop the group first")]
    Registered(String),
    #[error("string2Properties error")]
    Properties,
    #[error("{0}")]
    Config(config::Error),
}

impl Refusal {
    /// Returns the answer.
    pub(super) fn response(&self) -> Command {
        let code = match self {
            Self::Header(_)
            | Self::Body(_)
            | Self::Registration(_)
            | Self::Crc
            | Self::NotRegistered
            | Self::Limit(_)
            | Self::NoNamespaceOrKey
            | Self::NotReady
            | Self::Registered(_)
            | Self::Disabled
            | Self::Kv(_)
            | Self::Properties
            | Self::Config(_) => ResponseCode::SystemError,
            Self::OverBudget(_) => ResponseCode::SystemBusy,
            Self::NoItem(..) | Self::NoNamespace(_) => ResponseCode::QueryNotFound,
            Self::NoRoute(_) => ResponseCode::TopicNotExist,
            Self::BlackListed(_) | Self::Denied(_) | Self::Protected(_) => ResponseCode::NoPermission,
        };
        Command::response(code).with_remark(self.to_string())
    }
}

impl From<Refused> for Refusal {
    fn from(refused: Refused) -> Self {
        match refused {
            Refused::NotRegistered => Self::NotRegistered,
            Refused::Limit(exceeded) => Self::Limit(exceeded),
        }
    }
}

impl From<config::Error> for Refusal {
    fn from(error: config::Error) -> Self {
        match error {
            config::Error::BlackListed(_) => Self::BlackListed(error),
            config::Error::Syntax { .. } => Self::Properties,
            config::Error::Read { .. }
            | config::Error::Write { .. }
            | config::Error::Value { .. }
            | config::Error::NamesrvAddr(_)
            | config::Error::SlaveId
            | config::Error::TwoModes
            | config::Error::UnknownKey { .. } => Self::Config(error),
        }
    }
}
