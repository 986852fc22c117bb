//! The state of a broker group that is being retired.

use serde::{Deserialize, Serialize};

/// A draining group registers read-only routes and creates no topics for producers.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Drain {
    pub(crate) since_ms: i64,
    /// The end of the grace period, in which producers with an old route can still send.
    pub(crate) closes_ms: i64,
}

impl Drain {
    /// Two route polls of a stock client.
    pub(crate) const GRACE_SECONDS: u32 = 60;

    /// Returns the stored form.
    pub(crate) fn encode(self) -> String {
        format!("{},{}", self.since_ms, self.closes_ms)
    }

    pub(crate) fn decode(text: &str) -> Option<Self> {
        let (since_ms, closes_ms) = text.split_once(',')?;
        Some(Self { since_ms: since_ms.parse().ok()?, closes_ms: closes_ms.parse().ok()? })
    }
}
