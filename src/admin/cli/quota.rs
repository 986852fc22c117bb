//! `updateQuota`, `deleteQuota`, `listQuota`.

use anyhow::Result;
use quorate_base::model::quota::{DEFAULT, Kind, Measure, QuotaChange, Setting};
use quorate_protocol::remoting::body::{BrokerData, Throttled};
use serde_json::{Value, json};

use super::change::no_count;
use super::effect::DryRun;
use super::options::Where;
use crate::client::{Session, only};
use crate::ops::change::{Change, Plan};
use crate::ops::quota::{self, GroupQuotas};
use crate::program::Output;

/// Whose quota a command is about.
#[derive(Debug, clap::Args)]
#[group(id = "subject", multiple = false)]
struct Subject {
    /// User name, or '*' for the default of each user
    #[arg(short = 'u', long)]
    username: Option<String>,
    /// Topic name, or '*' for the default of each topic
    #[arg(short = 't', long)]
    topic: Option<String>,
    /// Consumer group name, or '*' for the default of each group
    #[arg(short = 'g', long = "consumerGroup")]
    group: Option<String>,
}

impl Subject {
    fn named(self) -> Option<(Kind, String)> {
        let names = [(Kind::User, self.username), (Kind::Topic, self.topic), (Kind::Group, self.group)];
        names.into_iter().find_map(|(kind, name)| Some((kind, name?.trim().to_owned())))
    }

    fn required(self) -> (Kind, String) {
        self.named().expect("the command line requires a subject")
    }
}

/// Options of `updateQuota`.
#[derive(Debug, clap::Args)]
#[command(
    group = clap::ArgGroup::new("named").required(true).args(["username", "topic", "group"]),
    group = clap::ArgGroup::new("rates").required(true).multiple(true)
        .args(["send_rate", "send_byte_rate", "consume_rate", "consume_byte_rate"]),
    after_help = "A RATE is a whole number, 'unlimited', or 'default' to remove the rate. Omitted rates stay as they are. \
                  Each broker group enforces the rates separately."
)]
pub(super) struct UpdateQuota {
    #[command(flatten)]
    target: Where,
    #[command(flatten)]
    subject: Subject,
    /// Messages sent per second
    #[arg(long = "sendRate", value_name = "RATE", conflicts_with = "group")]
    send_rate: Option<Setting>,
    /// Bytes sent per second
    #[arg(long = "sendByteRate", value_name = "RATE", conflicts_with = "group")]
    send_byte_rate: Option<Setting>,
    /// Messages consumed per second
    #[arg(long = "consumeRate", value_name = "RATE")]
    consume_rate: Option<Setting>,
    /// Bytes consumed per second
    #[arg(long = "consumeByteRate", value_name = "RATE")]
    consume_byte_rate: Option<Setting>,
    #[command(flatten)]
    mode: DryRun,
}

impl UpdateQuota {
    pub(super) async fn run(self, session: &Session, out: &mut Output<'_>) -> Result<()> {
        let (kind, name) = self.subject.required();
        let settings = [self.send_rate, self.send_byte_rate, self.consume_rate, self.consume_byte_rate];
        let rates =
            Measure::ALL.into_iter().zip(settings).filter_map(|(measure, setting)| Some((measure, setting?)));
        let change = QuotaChange { kind, name, rates: rates.collect() };
        let document = json!({ "kind": kind, "name": change.name, "rates": change.rates });
        change_all(session, (&self.target, self.mode), change, ("update", document), out).await
    }
}

/// Options of `deleteQuota`.
#[derive(Debug, clap::Args)]
#[command(group = clap::ArgGroup::new("named").required(true).args(["username", "topic", "group"]))]
pub(super) struct DeleteQuota {
    #[command(flatten)]
    target: Where,
    #[command(flatten)]
    subject: Subject,
    #[command(flatten)]
    mode: DryRun,
}

impl DeleteQuota {
    pub(super) async fn run(self, session: &Session, out: &mut Output<'_>) -> Result<()> {
        let (kind, name) = self.subject.required();
        let change = QuotaChange::deleting(kind, name);
        let document = json!({ "kind": kind, "name": change.name });
        change_all(session, (&self.target, self.mode), change, ("delete", document), out).await
    }
}

async fn change_all(
    session: &Session,
    (target, mode): (&Where, DryRun),
    change: QuotaChange,
    (verb, mut document): (&str, Value),
    out: &mut Output<'_>,
) -> Result<()> {
    let subject = format!("{} {}", change.kind.name(), change.name);
    let plan = Plan::of(session, target.scope(session, out).await?, Change::Quota(change)).await?;
    let report = async |updated: &[String], out: &mut Output<'_>| {
        for address in updated {
            out.line(format_args!("{verb} quota of {subject} on {address} success."))?;
        }
        document["updated"] = json!(updated);
        out.json(&document)
    };
    mode.apply(session, (&plan, &[]), out, no_count(), report).await
}

/// Options of `listQuota`.
#[derive(Debug, clap::Args)]
pub(super) struct ListQuota {
    #[command(flatten)]
    target: Where,
    #[command(flatten)]
    subject: Subject,
}

impl ListQuota {
    pub(super) async fn run(self, session: &Session, out: &mut Output<'_>) -> Result<()> {
        let groups = match (self.target.broker.as_deref().map(str::trim), &self.target.cluster) {
            (Some(address), _) => vec![BrokerData { broker_name: address.to_owned(), ..only(address) }],
            (None, cluster) => session.groups_of(cluster.as_deref().unwrap_or_default().trim()).await?,
        };
        let wanted = self.subject.named();
        // The default applies to the subject too.
        let is_wanted = |kind: Kind, name: &str| {
            wanted.as_ref().is_none_or(|wanted| wanted.0 == kind && (wanted.1 == name || name == DEFAULT))
        };
        let mut all = Vec::new();
        for group in &groups {
            if let Some(mut found) = out.or_problem(quota::of_group(session, group).await) {
                found.quotas.retain(|quota| is_wanted(quota.kind, &quota.name));
                found.throttled.retain(|one| is_wanted(one.kind, &one.name));
                all.push(found);
            }
        }
        print_quotas(&all, out)?;
        print_throttled(&all, out)?;
        out.json(&all)
    }
}

fn print_quotas(all: &[GroupQuotas], out: &mut Output<'_>) -> Result<()> {
    let row = |[broker, kind, name]: [&str; 3], [a, b, c, d]: [String; 4]| {
        format!("{broker:<22} {kind:<6} {name:<32} {a:>10} {b:>14} {c:>13} {d:>17}")
    };
    let titles = ["#SendRate", "#SendByteRate", "#ConsumeRate", "#ConsumeByteRate"].map(str::to_owned);
    out.line(row(["#Broker", "#Kind", "#Name"], titles))?;
    for group in all {
        for quota in &group.quotas {
            let rates =
                Measure::ALL.map(|measure| quota.rates.get(&measure).map_or("-".into(), ToString::to_string));
            out.line(row([&group.broker_name, quota.kind.name(), &quota.name], rates))?;
        }
    }
    Ok(())
}

fn print_throttled(all: &[GroupQuotas], out: &mut Output<'_>) -> Result<()> {
    if all.iter().all(|group| group.throttled.is_empty()) {
        return Ok(());
    }
    let row = |[broker, kind, name, activity]: [&str; 4], [a, b, c, d]: [String; 4]| {
        format!("{broker:<22} {kind:<6} {name:<32} {activity:<10} {a:>10} {b:>10} {c:>10} {d:>12}")
    };
    let titles = ["#Delayed", "#Rejected", "#Dropped", "#SecondsAgo"].map(str::to_owned);
    out.line(format_args!("\n{}", row(["#Broker", "#Kind", "#Name", "#Throttled"], titles)))?;
    for group in all {
        for Throttled { kind, name, activity, delayed, rejected, dropped, last_ago_ms, .. } in
            &group.throttled
        {
            let counts = [*delayed, *rejected, *dropped, last_ago_ms / 1000].map(|count| count.to_string());
            out.line(row([&group.broker_name, kind.name(), name, activity.name()], counts))?;
        }
    }
    Ok(())
}
