//! `consumerStatus`.

use std::collections::BTreeSet;
use std::path::PathBuf;

use anyhow::{Context, Result, bail};
use quorate_base::env::Clock;
use quorate_base::model::Group;
use quorate_protocol::remoting::body::{LagCause, MessageModel, QueueLag};
use quorate_protocol::remoting::version;
use serde_json::json;

use super::running_info::report;
use crate::client::{Problems, Session, only};
use crate::ops::consumers::connections;
use crate::ops::explain;
use crate::ops::running_info;
use crate::program::{Output, escape, write_file};

/// Options of `consumerStatus`.
#[derive(Debug, clap::Args)]
pub(super) struct ConsumerStatus {
    /// Consumer group name
    #[arg(short = 'g', long = "consumerGroup")]
    group: String,
    /// Print the state of this client [default: save each client's state in a new subdirectory of the current one]
    #[arg(short = 'i', long = "clientId")]
    client_id: Option<String>,
    /// Query this broker (HOST:PORT) instead of locating one through the name server
    #[arg(short = 'b', long = "brokerAddr")]
    broker: Option<String>,
    /// Include the stack traces of the client's threads
    #[arg(short = 's', long = "jstack")]
    jstack: bool,
}

impl ConsumerStatus {
    pub(super) async fn run(self, session: &Session, out: &mut Output<'_>) -> Result<()> {
        let group = Group::new(self.group.trim());
        let (address, consumers) =
            connections(session, &group, self.broker.as_deref().map(str::trim)).await?;
        if let Some(client_id) = &self.client_id {
            let info = running_info::of(session, &address, &group, client_id.trim(), self.jstack).await?;
            report(&info).iter().try_for_each(|line| out.line(line))?;
            return out.json(&info);
        }
        if consumers.connection_set.is_empty() {
            bail!("group {group} has no connected consumer");
        }
        let now_ms = Clock::system().now_ms();
        out.line(format_args!(
            "{:<10} {:<40} {:<20} {}",
            "#Index", "#ClientId", "#Version", "#ConsumerRunningInfoFile"
        ))?;
        let mut clients = Vec::new();
        for client in &consumers.connection_set {
            let (id, version) = (&client.client_id, version::name(client.version));
            let info = running_info::of(session, &address, &group, id, self.jstack).await;
            let Some(info) = out.or_problem(info.with_context(|| format!("client {id}"))) else { continue };
            // JSON output contains the state itself.
            if out.is_table() {
                let path = PathBuf::from(now_ms.to_string()).join(file_name(id));
                let text: String =
                    report(&info).iter().flat_map(|line| [escape(line), "\n".to_owned()]).collect();
                write_file(&path, text.as_bytes())?;
                out.line(format_args!(
                    "{:<10} {id:<40} {version:<20} {}",
                    clients.len() + 1,
                    path.display()
                ))?;
            }
            clients.push((id, version, info));
        }
        let subscriptions: Vec<_> = clients.iter().map(|(_, _, info)| info.subscriptions()).collect();
        let are_same = subscriptions.windows(2).all(|pair| pair[0] == pair[1]);
        let mut stalls: Vec<_> =
            clients.iter().flat_map(|(id, _, info)| running_info::stalls(info, id, now_ms)).collect();
        stalls.extend(blocked_queues(session, &address, &group).await);
        // In clustering mode, a queue with two readers means that the clients disagree about the assignment.
        let mut assigned = BTreeSet::new();
        let is_balanced = consumers.message_model == MessageModel::Broadcasting
            || clients.iter().flat_map(|(_, _, info)| info.assigned()).all(|queue| assigned.insert(queue));
        if !are_same {
            out.line("\n\nWARN: Different subscription in the same group of consumer!!!")?;
        } else if !clients.is_empty() {
            out.line("\n\nSame subscription in the same group of consumer")?;
            out.line(format_args!("\nRebalance {}", if is_balanced { "OK" } else { "Failed" }))?;
        }
        stalls.iter().try_for_each(|stall| out.line(stall))?;
        let clients: Vec<_> = clients
            .iter()
            .map(|(id, version, info)| json!({ "clientId": id, "version": version, "runningInfo": info }))
            .collect();
        out.json(
            &json!({ "group": group, "clients": clients, "sameSubscription": are_same, "rebalanced": is_balanced, "stalls": stalls }),
        )
    }
}

/// Returns a line for each queue that the brokers report as blocked. An orderly consumer does not report that itself.
async fn blocked_queues(session: &Session, address: &str, group: &Group) -> Vec<String> {
    let brokers = session.broker_groups(None).await.unwrap_or_else(|_| vec![only(address)]);
    // Apache RocketMQ cannot tell.
    let report =
        explain::watch_lag(session, &brokers, Some(group), explain::AFTER, &mut Problems::default()).await;
    let blocked = report
        .queues
        .into_iter()
        .filter(|queue| matches!(queue.cause, LagCause::Blocked | LagCause::Stalled));
    let line = |QueueLag { topic, broker_name, queue_id, reason, .. }| {
        format!(
            "queue {queue_id} of {topic} on {broker_name} is blocked: {reason}; see mqadmin explainLag -g {group}"
        )
    };
    blocked.map(line).collect()
}

/// Returns a file name for a client ID. Clients choose their IDs, so an ID must not be used as a path.
fn file_name(client_id: &str) -> String {
    let is_plain = |(at, c): (usize, char)| c.is_ascii_alphanumeric() || (at > 0 && "@#._-:".contains(c));
    if (1..=200).contains(&client_id.len()) && client_id.char_indices().all(is_plain) {
        return client_id.to_owned();
    }
    let plain: String = client_id.chars().filter(char::is_ascii_alphanumeric).take(100).collect();
    format!("{plain}-{:08x}", crc32fast::hash(client_id.as_bytes()))
}
