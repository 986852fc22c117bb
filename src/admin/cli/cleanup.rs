//! `cleanExpiredCQ`, `cleanUnusedTopic`, `deleteExpiredCommitLog`.

use anyhow::{Result, bail};
use quorate_protocol::remoting::{Command, RequestCode};
use serde_json::json;

use crate::client::Session;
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
}

impl Scope {
    pub(super) async fn expired_queues(self, session: &Session, out: &mut Output<'_>) -> Result<()> {
        self.clean(RequestCode::CleanExpiredConsumequeue, session, out).await
    }

    pub(super) async fn unused_topics(self, session: &Session, out: &mut Output<'_>) -> Result<()> {
        self.clean(RequestCode::CleanUnusedTopic, session, out).await
    }

    pub(super) async fn expired_log(self, session: &Session, out: &mut Output<'_>) -> Result<()> {
        self.clean(RequestCode::DeleteExpiredCommitlog, session, out).await
    }

    async fn clean(self, code: RequestCode, session: &Session, out: &mut Output<'_>) -> Result<()> {
        let addresses = match &self.broker {
            Some(address) => vec![address.trim().to_owned()],
            None => {
                let groups = session.broker_groups(self.cluster.as_deref()).await?;
                groups.into_iter().flat_map(|group| group.broker_addrs.into_values()).collect()
            }
        };
        if addresses.is_empty() {
            bail!(
                "no broker is registered with the name server; use -b HOST:PORT to contact a broker directly"
            );
        }
        let cleaned = session.ask_all(&addresses, &Command::request(code), out).await;
        out.line(if out.all_well() { "success" } else { "false" })?;
        out.json(&json!({ "cleaned": cleaned }))
    }
}
