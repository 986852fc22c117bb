//! Injected partitions between replicas, in each direction separately.
//!
//! A message on a cut link waits, as it would in a socket, until the link heals or its sender gives up.

use std::collections::HashSet;

use futures_util::{Stream, StreamExt};
use tokio::sync::watch;

use super::wire::Target;

/// The links that are cut, as pairs of sender and receiver. The default never cuts one.
#[derive(Debug, Clone, Default)]
pub(crate) struct Links(pub(crate) Option<watch::Receiver<HashSet<(u64, u64)>>>);

impl Links {
    /// Runs a call whose request and response both pass their links.
    pub(super) async fn call<T>(&self, target: &Target, call: impl Future<Output = T>) -> T {
        self.pass(target.from, target.to).await;
        let response = call.await;
        self.pass(target.to, target.from).await;
        response
    }

    /// Waits for one response of a stream.
    pub(super) async fn response<T>(&self, target: &Target, response: impl Future<Output = T>) -> T {
        let response = response.await;
        self.pass(target.to, target.from).await;
        response
    }

    /// Makes each request of a stream pass its link.
    pub(super) fn requests<S>(
        &self,
        target: &Target,
        requests: S,
    ) -> impl Stream<Item = S::Item> + Send + Unpin + use<S>
    where
        S: Stream<Item: Send> + Send + Unpin + 'static,
    {
        if self.0.is_none() {
            return requests.left_stream();
        }
        let (links, from, to) = (self.clone(), target.from, target.to);
        let delayed = requests.then(move |request| {
            let links = links.clone();
            async move {
                links.pass(from, to).await;
                request
            }
        });
        delayed.boxed().right_stream()
    }

    async fn pass(&self, from: u64, to: u64) {
        if let Some(mut cut) = self.0.clone() {
            let _ = cut.wait_for(|cut| !cut.contains(&(from, to))).await;
        }
    }
}
