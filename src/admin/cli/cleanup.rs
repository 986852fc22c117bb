//! `cleanExpiredCQ`, `cleanUnusedTopic`, `deleteExpiredCommitLog`.

use std::collections::BTreeMap;

use anyhow::{Result, bail};
use quorate_client::{Request, request};
use quorate_protocol::remoting::RequestCode;
use quorate_protocol::remoting::body::CleanupPreview;
use serde_json::json;

use super::effect::{DryRun, Effect};
use super::options::warn_of_ignored_cluster;
use crate::client::{Session, some_names};
use crate::ops::expiry::{self, Expired};
use crate::ops::history::preview_cleanup;
use crate::program::Output;

/// The brokers to clean.
#[derive(Debug, clap::Args)]
pub(super) struct Scope {
    /// Clean only the broker at this address (HOST:PORT); takes precedence over -c
    #[arg(short = 'b', long = "brokerAddr")]
    broker: Option<String>,
    /// Clean all brokers of this cluster [default: all clusters]
    #[arg(short = 'c', long = "cluster")]
    cluster: Option<String>,
    #[command(flatten)]
    mode: DryRun,
}

impl Scope {
    pub(super) async fn expired_queues(self, session: &Session, out: &mut Output<'_>) -> Result<()> {
        self.clean(request::clean_expired_consumequeue(), describe_queues, session, out).await
    }

    pub(super) async fn unused_topics(self, session: &Session, out: &mut Output<'_>) -> Result<()> {
        self.clean(request::clean_unused_topic(), describe_topics, session, out).await
    }

    pub(super) async fn expired_log(self, session: &Session, out: &mut Output<'_>) -> Result<()> {
        self.clean(request::delete_expired_commitlog(), describe_log, session, out).await
    }

    async fn clean(
        self,
        request: Request,
        describe: fn(&CleanupPreview) -> String,
        session: &Session,
        out: &mut Output<'_>,
    ) -> Result<()> {
        warn_of_ignored_cluster(self.broker.as_ref(), self.cluster.as_ref(), out);
        let addresses = match &self.broker {
            Some(address) => vec![address.trim().to_owned()],
            None => session.members(self.cluster.as_deref(), out).await?,
        };
        if addresses.is_empty() {
            bail!(
                "no broker is registered with the name server; use -b HOST:PORT to contact a broker directly"
            );
        }
        let deletes_log = request.code() == RequestCode::DeleteExpiredCommitlog;
        let minority = match self.broker.is_some() && deletes_log {
            true => expiry::needs_majority(session, &addresses[0]).await,
            false => None,
        };
        if let Some(reason) = minority.as_ref().filter(|_| self.mode.dry_run) {
            out.notice(reason);
        }
        let count = async {
            let (mut lines, mut brokers) = (Vec::new(), json!({}));
            for address in &addresses {
                let preview = preview_cleanup(session, address).await?;
                lines.push(format!("deletes on {address} {}", describe(&preview)));
                brokers[address] = json!(preview);
            }
            Ok(Effect { lines, document: json!({ "brokers": brokers }) })
        };
        let execute = async |out: &mut Output<'_>| {
            let mut expired = BTreeMap::new();
            for address in addresses.iter().filter(|_| deletes_log) {
                match Expired::on(session, address).await {
                    Ok(segments) => drop(expired.insert(address.clone(), segments)),
                    Err(error) => {
                        out.notice(format_args!("cannot confirm the deletion on {address}: {error:#}"))
                    }
                }
            }
            let cleaned = session.ask_all(&addresses, &request, out).await;
            let mut document = json!({ "cleaned": cleaned });
            if deletes_log {
                expired.retain(|address, _| cleaned.contains(address));
                document["keptSegments"] =
                    json!(expiry::await_deletion(session, expired, minority.as_deref(), out).await);
            }
            out.line(if out.all_well() { "success" } else { "false" })?;
            out.json(&document)
        };
        self.mode.run(out, Box::pin(count), execute).await
    }
}

fn describe_queues(preview: &CleanupPreview) -> String {
    format!("no message, only the index entries below position {}, where the log starts", preview.log_min)
}

fn describe_topics(CleanupPreview { unused_topics, .. }: &CleanupPreview) -> String {
    let names: Vec<_> = unused_topics.keys().map(|topic| topic.as_str()).collect();
    let list = if names.is_empty() { String::new() } else { format!(": {}", some_names(&names)) };
    format!("{} messages of {} unused topics{list}", unused_topics.values().sum::<u64>(), names.len())
}

fn describe_log(CleanupPreview { paused, expired_segments, reserved_hours, .. }: &CleanupPreview) -> String {
    match paused {
        Some(reason) => format!("none of {expired_segments} expired segments, because {reason}"),
        None => format!("up to {expired_segments} segments that are older than {reserved_hours} hours"),
    }
}
