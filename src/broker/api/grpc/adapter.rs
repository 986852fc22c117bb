//! The state that all gRPC calls of a broker share.

use std::sync::Arc;

use tokio::sync::watch;

use super::deliveries::Deliveries;
use crate::state::Broker;

/// The gRPC adapter of one broker.
#[derive(Debug)]
pub(crate) struct Adapter {
    pub(super) broker: Arc<Broker>,
    pub(super) deliveries: Deliveries,
    /// Becomes true at shutdown.
    pub(super) stopping: watch::Receiver<bool>,
}

impl Adapter {
    pub(crate) fn new(broker: &Arc<Broker>, stopping: &watch::Receiver<bool>) -> Arc<Self> {
        Arc::new(Self {
            broker: Arc::clone(broker),
            deliveries: Deliveries::default(),
            stopping: stopping.clone(),
        })
    }

    /// Resolves when the broker begins to close its connections.
    pub(super) fn stopped(&self) -> impl Future<Output = ()> + Send + use<> {
        let mut stopping = self.stopping.clone();
        async move {
            let _ = stopping.wait_for(|stopping| *stopping).await;
        }
    }
}
