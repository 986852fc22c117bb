//! `allocateMQ`: previews the clients' default queue assignment.

use std::collections::BTreeMap;

use anyhow::Result;
use quorate_base::model::Topic;
use serde_json::json;

use crate::client::Session;
use crate::ops::queue::Queue;
use crate::program::Output;

/// Options of `allocateMQ`.
#[derive(Debug, clap::Args)]
pub(super) struct AllocateMq {
    /// Topic name
    #[arg(short = 't', long = "topic")]
    topic: String,
    /// Consumer addresses or client IDs, comma-separated
    #[arg(short = 'i', long = "ipList", value_delimiter = ',', required = true)]
    consumers: Vec<String>,
}

impl AllocateMq {
    pub(super) async fn run(self, session: &Session, out: &mut Output<'_>) -> Result<()> {
        let topic = Topic::new(self.topic.trim());
        let route = session.route(&topic).await?;
        let mut queues: Vec<_> =
            Queue::readable(&route, &topic).into_iter().map(|queue| queue.name).collect();
        // Clients sort both lists, and the first consumers get one more queue than the rest.
        queues.sort();
        let mut result: BTreeMap<&str, Vec<_>> =
            self.consumers.iter().map(|id| (id.trim(), Vec::new())).collect();
        let (share, extra) = (queues.len() / result.len(), queues.len() % result.len());
        let mut queues = queues.into_iter();
        for (at, assigned) in result.values_mut().enumerate() {
            assigned.extend(queues.by_ref().take(share + usize::from(at < extra)));
        }
        let document = json!({ "result": result });
        out.line(&document)?;
        out.json(&document)
    }
}
