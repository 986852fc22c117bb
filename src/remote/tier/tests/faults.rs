//! Seeded faults of the bucket's requests.

use std::sync::Mutex;
use std::time::Duration;

use anyhow::{Result, bail};
use quorate_base::env::lock;

#[derive(Default)]
pub(in crate::tier) struct Faults(Mutex<Option<fastrand::Rng>>);

impl Faults {
    /// With a seed, about one request in seven is slow, fails, or loses its response.
    pub(super) fn set(&self, seed: Option<u64>) {
        *lock(&self.0) = seed.map(fastrand::Rng::with_seed);
    }

    pub(in crate::tier) async fn inject<T>(&self, request: impl Future<Output = Result<T>>) -> Result<T> {
        let fault = lock(&self.0).as_mut().map(|random| random.u8(..21));
        match fault {
            Some(0) => tokio::time::sleep(Duration::from_secs(5)).await,
            Some(1) => bail!("the bucket is down"),
            Some(2) => {
                request.await?;
                bail!("the response was lost");
            }
            _ => {}
        }
        request.await
    }
}
