//! The state of a broker group that is being retired.

use serde::{Deserialize, Serialize};

/// A draining group registers read-only routes and creates no topics for producers.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Drain {
    pub since_ms: i64,
    /// The end of the grace period, in which producers with an old route can still send.
    pub closes_ms: i64,
}

impl Drain {
    /// Two route polls of a stock client.
    pub const GRACE_SECONDS: u32 = 60;

    /// Returns the stored form.
    pub fn encode(self) -> String {
        format!("{},{}", self.since_ms, self.closes_ms)
    }

    pub fn decode(text: &str) -> Option<Self> {
        let (since_ms, closes_ms) = text.split_once(',')?;
        Some(Self { since_ms: since_ms.parse().ok()?, closes_ms: closes_ms.parse().ok()? })
    }
}
