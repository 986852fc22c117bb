//! `claimName` and `forgetGroup`.

use std::time::Duration;

use anyhow::{Result, ensure};
use quorate_client::request;
use quorate_protocol::remoting::body::ClaimedName;
use quorate_protocol::remoting::header::{BrokerNameRequestHeader, RaftClaimNameRequestHeader};
use serde_json::json;

use crate::client::{RaftTarget, Session, is_no_group};
use crate::program::Output;

/// The leader contacts the name servers and the other groups, and commits one entry.
const TIMEOUT: Duration = Duration::from_secs(30);

/// Options of `claimName`.
#[derive(Debug, clap::Args)]
pub(super) struct ClaimName {
    /// The master, or a replica of the group, that gets the name (HOST:PORT)
    #[arg(short = 'b', long = "brokerAddr")]
    broker: String,
    /// Fail unless the broker has this brokerName
    #[arg(short = 'g', long = "groupName")]
    group: Option<String>,
    /// Show which groups would lose the name, without changing anything
    #[arg(long)]
    dry_run: bool,
}

impl ClaimName {
    pub(super) async fn run(self, session: &Session, out: &mut Output<'_>) -> Result<()> {
        let target =
            RaftTarget { group: self.group.as_deref().map(str::trim), broker: Some(self.broker.trim()) };
        let leader = match target.leader(session).await {
            Err(error) if is_no_group(&error) => self.master(session).await?,
            leader => leader?.0,
        };
        let header = RaftClaimNameRequestHeader { dry_run: self.dry_run };
        let request = request::raft_claim_name(&header);
        let claimed = session.ask_within(&leader, request, TIMEOUT).await?;
        let ClaimedName { group, incarnation, replaced, running, failures } = &claimed;
        let verb = if self.dry_run { "would own" } else { "owns" };
        let owner = if incarnation.is_empty() { leader } else { format!("Incarnation {incarnation}") };
        out.line(format_args!("{owner} {verb} the name {group}, with its retention in effect."))?;
        if !replaced.is_empty() {
            out.line(format_args!(
                "Replaced incarnations: {}. Messages that only they hold are lost to consumers.",
                replaced.join(", ")
            ))?;
        }
        if !running.is_empty() {
            out.line(format_args!("Running brokers that lose their routes: {}.", running.join(", ")))?;
        }
        out.json(&claimed)?;
        ensure!(
            failures.is_empty(),
            "some name servers may still remember the previous owner; repeat the command when they accept it: {}",
            failures.join("; ")
        );
        Ok(())
    }

    async fn master(&self, session: &Session) -> Result<String> {
        let address = self.broker.trim();
        let settings = session.ask(address, request::get_broker_config()).await?;
        let name = settings.get("brokerName").unwrap_or_default();
        ensure!(
            settings.get("brokerRole") != Some("SLAVE"),
            "{address} is a slave; give the name to its master"
        );
        ensure!(
            self.group.as_deref().is_none_or(|group| group.trim() == name),
            "{address} belongs to {name}; check -b and -g"
        );
        Ok(address.to_owned())
    }
}

/// Options of `forgetGroup`.
#[derive(Debug, clap::Args)]
pub(super) struct ForgetGroup {
    /// The brokerName of a group that is stopped for good
    #[arg(short = 'g', long = "groupName")]
    group: String,
}

impl ForgetGroup {
    pub(super) async fn run(self, session: &Session, out: &mut Output<'_>) -> Result<()> {
        let (header, servers) =
            (BrokerNameRequestHeader { broker_name: self.group.trim().into() }, session.name_servers()?);
        let mut is_known = false;
        // All must respond first, so that they do not come to differ.
        for server in servers {
            let claims = session.ask(server, request::get_claims()).await?.remove(&header.broker_name);
            is_known |= claims.is_some_and(|claims| claims.owner.is_some());
        }
        ensure!(is_known, "no name server remembers a group {:?}", header.broker_name);
        for server in servers {
            session.ask(server, request::forget_name(&header)).await?;
        }
        out.line(format_args!(
            "The name servers have forgotten {}; any broker may take its name.",
            header.broker_name
        ))?;
        out.json(&json!({ "group": header.broker_name, "nameServers": servers }))
    }
}
