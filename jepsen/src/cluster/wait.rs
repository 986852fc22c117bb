//! Waits for a condition.

use std::time::Duration;

use anyhow::{Context as _, Result};
use tokio::time::{sleep, timeout};

/// How long a restarted replica may take to follow the leader.
pub(crate) const HEALTH_LIMIT: Duration = Duration::from_secs(90);

/// Calls `probe` until it returns a value.
pub(crate) async fn poll<T>(
    what: &str,
    within: Duration,
    mut probe: impl AsyncFnMut() -> Option<T>,
) -> Result<T> {
    let found = async {
        loop {
            if let Some(found) = probe().await {
                return found;
            }
            sleep(Duration::from_millis(50)).await;
        }
    };
    timeout(within, found).await.with_context(|| format!("timed out after {within:?} waiting for {what}"))
}
