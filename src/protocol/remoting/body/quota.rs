//! The body of `GET_QUOTAS`, a request of Quorate's own.

use serde::{Deserialize, Serialize};

use crate::model::quota::{Kind, Quota};

/// A broker's quotas, and whom it has throttled.
#[derive(Debug, Default, Clone, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct QuotaList {
    pub(crate) quotas: Vec<Quota>,
    /// The most recently throttled first.
    pub(crate) throttled: Vec<Throttled>,
}

/// What is throttled.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) enum Activity {
    Send,
    Consume,
    ColdRead,
}

impl Activity {
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Send => "send",
            Self::Consume => "consume",
            Self::ColdRead => "coldRead",
        }
    }
}

/// The requests that one broker has throttled for one user, topic or group.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Throttled {
    pub(crate) kind: Kind,
    pub(crate) name: String,
    pub(crate) activity: Activity,
    pub(crate) delayed: u64,
    pub(crate) rejected: u64,
    /// One-way sends.
    pub(crate) dropped: u64,
    /// The sum of the delays.
    pub(crate) delay_ms: u64,
    /// The time since the latest of these requests.
    pub(crate) last_ago_ms: u64,
}
