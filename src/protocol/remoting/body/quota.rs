//! The body of `GET_QUOTAS`, a request of Quorate's own.

use quorate_base::model::quota::{Kind, Quota};
use serde::{Deserialize, Serialize};

/// A broker's quotas, and whom it has throttled.
#[derive(Debug, Default, Clone, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct QuotaList {
    pub quotas: Vec<Quota>,
    /// The most recently throttled first.
    pub throttled: Vec<Throttled>,
}

/// What is throttled.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum Activity {
    Send,
    Consume,
    ColdRead,
}

impl Activity {
    pub fn name(self) -> &'static str {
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
pub struct Throttled {
    pub kind: Kind,
    pub name: String,
    pub activity: Activity,
    pub delayed: u64,
    pub rejected: u64,
    /// One-way sends.
    pub dropped: u64,
    /// The sum of the delays.
    pub delay_ms: u64,
    /// The time since the latest of these requests.
    pub last_ago_ms: u64,
}
