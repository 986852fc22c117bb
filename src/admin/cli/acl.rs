//! `createAcl`, `updateAcl`, `deleteAcl`, `getAcl`, `listAcl`, `copyAcl`.

use anyhow::{Result, anyhow};
use quorate_protocol::remoting::body::{AclInfo, PolicyEntryInfo, PolicyInfo};

use super::options::Where;
use super::user::{ChangeTarget, Transfer, change, first, lists};
use crate::client::Session;
use crate::ops::access::{Change, Entry, Filter};
use crate::program::Output;

/// Options of `createAcl` and `updateAcl`.
#[derive(Debug, clap::Args)]
pub(super) struct PutAcl {
    #[command(flatten)]
    target: ChangeTarget,
    /// Subject: User:NAME
    #[arg(short = 's', long)]
    subject: String,
    /// Resources, separated by commas: Topic:NAME, Group:NAME or Cluster:NAME; a trailing * matches a prefix
    #[arg(short = 'r', long, required = true, value_delimiter = ',')]
    resources: Vec<String>,
    /// Actions, separated by commas: Pub, Sub, Create, Update, Delete, Get, List or All
    #[arg(short = 'a', long, required = true, value_delimiter = ',')]
    actions: Vec<String>,
    /// Client addresses or CIDR blocks that the entries apply to, separated by commas [default: any]
    #[arg(short = 'i', long = "sourceIp", value_delimiter = ',')]
    source_ips: Vec<String>,
    /// Decision
    #[arg(short = 'd', long, value_parser = ["Allow", "Deny"], ignore_case = true)]
    decision: String,
}

impl PutAcl {
    pub(super) async fn create(self, session: &Session, out: &mut Output<'_>) -> Result<()> {
        change(session, &self.target, Change::CreateAcl(self.acl()), "create acl", out).await
    }

    pub(super) async fn update(self, session: &Session, out: &mut Output<'_>) -> Result<()> {
        change(session, &self.target, Change::UpdateAcl(self.acl()), "update acl", out).await
    }

    fn acl(&self) -> AclInfo {
        let trimmed = |items: &[String]| items.iter().map(|item| item.trim().to_owned()).collect::<Vec<_>>();
        let entries = trimmed(&self.resources).into_iter().map(|resource| PolicyEntryInfo {
            resource: Some(resource),
            actions: trimmed(&self.actions),
            source_ips: trimmed(&self.source_ips),
            decision: Some(self.decision.clone()),
        });
        let policy = PolicyInfo { policy_type: None, entries: entries.collect() };
        AclInfo { subject: Some(self.subject.trim().to_owned()), policies: vec![policy] }
    }
}

/// Options of `deleteAcl`.
#[derive(Debug, clap::Args)]
pub(super) struct DeleteAcl {
    #[command(flatten)]
    target: ChangeTarget,
    /// Subject: User:NAME
    #[arg(short = 's', long)]
    subject: String,
    /// Resources whose entries are deleted, separated by commas [default: the whole ACL]
    #[arg(short = 'r', long, value_delimiter = ',', value_parser = resource)]
    resources: Vec<String>,
}

/// A broker takes a blank resource for a request to delete the whole ACL.
fn resource(text: &str) -> Result<String, &'static str> {
    if text.trim().is_empty() { Err("a resource must not be empty") } else { Ok(text.trim().to_owned()) }
}

impl DeleteAcl {
    pub(super) async fn run(self, session: &Session, out: &mut Output<'_>) -> Result<()> {
        let deletion = |resource| Change::DeleteAcl {
            subject: self.subject.trim().to_owned(),
            resource,
            policy_type: None,
        };
        if self.resources.is_empty() {
            return change(session, &self.target, deletion(None), "delete acl", out).await;
        }
        for resource in &self.resources {
            change(session, &self.target, deletion(Some(resource.clone())), "delete acl", out).await?;
        }
        Ok(())
    }
}

/// Options of `getAcl`.
#[derive(Debug, clap::Args)]
pub(super) struct GetAcl {
    #[command(flatten)]
    target: Where,
    /// Subject: User:NAME
    #[arg(short = 's', long)]
    subject: String,
}

impl GetAcl {
    pub(super) async fn run(self, session: &Session, out: &mut Output<'_>) -> Result<()> {
        let subject = self.subject.trim();
        let acl: Option<AclInfo> = first(session, &self.target, subject, out).await?;
        let acl = acl.ok_or_else(|| anyhow!("subject {subject:?} has no ACL"))?;
        print(std::slice::from_ref(&acl), out)?;
        out.json(&acl)
    }
}

/// Options of `listAcl`.
#[derive(Debug, clap::Args)]
pub(super) struct ListAcl {
    #[command(flatten)]
    target: Where,
    /// List only the ACLs whose subject contains this text
    #[arg(short = 's', long)]
    subject: Option<String>,
    /// List only the entries whose resource contains this text
    #[arg(short = 'r', long)]
    resource: Option<String>,
}

impl ListAcl {
    pub(super) async fn run(self, session: &Session, out: &mut Output<'_>) -> Result<()> {
        let filter = Filter { name: self.subject.as_deref(), resource: self.resource.as_deref() };
        let all = lists::<AclInfo>(session, &self.target, filter, out).await?;
        for (address, acls) in all.iter().filter(|(_, acls)| !acls.is_empty()) {
            print(acls, out)?;
            if all.len() > 1 {
                out.line(format_args!("get acl from {address} success."))?;
            }
        }
        out.json(&all)
    }
}

/// Options of `copyAcl`.
#[derive(Debug, clap::Args)]
pub(super) struct CopyAcl {
    #[command(flatten)]
    transfer: Transfer,
    /// Subjects, separated by commas; their users must exist at the target [default: all subjects]
    #[arg(short = 's', long, value_delimiter = ',')]
    subjects: Vec<String>,
}

impl CopyAcl {
    pub(super) async fn run(self, session: &Session, out: &mut Output<'_>) -> Result<()> {
        self.transfer.run::<AclInfo>(&self.subjects, session, out).await
    }
}

fn print(acls: &[AclInfo], out: &mut Output<'_>) -> Result<()> {
    const WIDTHS: &[usize] = &[16, 10, 22, 20, 24, 10];
    let list = |items: &[String]| format!("[{}]", items.join(", "));
    out.titles(WIDTHS, "#Subject|#PolicyType|#Resource|#Actions|#SourceIp|#Decision")?;
    for acl in acls {
        if acl.policies.is_empty() {
            out.row(WIDTHS, &[&acl.name(), &"", &"", &"", &"", &""])?;
        }
        for policy in &acl.policies {
            for entry in &policy.entries {
                let [kind, resource, decision] = [&policy.policy_type, &entry.resource, &entry.decision]
                    .map(|cell| cell.as_deref().unwrap_or("null"));
                let (actions, sources) = (list(&entry.actions), list(&entry.source_ips));
                out.row(WIDTHS, &[&acl.name(), &kind, &resource, &actions, &sources, &decision])?;
            }
        }
    }
    Ok(())
}
