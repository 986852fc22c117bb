//! A value that is reloaded when it expires. Concurrent requests share one load.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::Mutex;
use tokio::time::Instant;

use super::error::Result;

pub(super) struct Cached<T>(Mutex<Option<(Instant, Arc<T>)>>);

impl<T> Default for Cached<T> {
    fn default() -> Self {
        Self(Mutex::new(None))
    }
}

impl<T> Cached<T> {
    /// Returns the value if it is younger than `age_max`, and otherwise awaits `load`. Errors are not cached.
    pub(super) async fn get(
        &self,
        age_max: Duration,
        load: impl Future<Output = Result<T>>,
    ) -> Result<Arc<T>> {
        let mut slot = self.0.lock().await;
        if let Some((_, value)) = slot.as_ref().filter(|(loaded, _)| loaded.elapsed() < age_max) {
            return Ok(Arc::clone(value));
        }
        *slot = None;
        let value = Arc::new(load.await?);
        *slot = Some((Instant::now(), Arc::clone(&value)));
        Ok(value)
    }

    pub(super) async fn clear(&self) {
        *self.0.lock().await = None;
    }
}
