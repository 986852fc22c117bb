//! Plans the changes of users, ACLs and quotas.
//!
//! Brokers merge these changes themselves. The current state only serves to show the difference, so a change proceeds if it cannot be read.

use std::collections::BTreeMap;
use std::sync::Arc;

use anyhow::{Context as _, Result};
use quorate_auth::{Pattern, PolicyType};
use quorate_base::model::quota::{QuotaChange, Setting};
use quorate_protocol::remoting::body::{AclInfo, PolicyInfo, UserInfo};
use serde_json::Value;

use super::part::Part;
use super::step::{Field, differences};
use super::{Action, Danger, Invalid, Operation, Risk, Step, Target};
use crate::client::Session;
use crate::ops::access::{self, Change, Entry, MASK, check_user, stored_policies};
use crate::ops::catalog::Kind;

type Values = BTreeMap<String, Value>;

pub(super) async fn user_or_acl(session: &Session, targets: &[Arc<Target>], change: &Change) -> Result<Part> {
    let mut part = Part::default();
    if let Change::CreateUser(user) | Change::UpdateUser(user) = change {
        check_user(user)?;
    }
    for target in targets {
        let mut step = |action, kind, name: &str, fields, change| {
            let (name, targets) = (name.to_owned(), vec![Arc::clone(target)]);
            part.add(Step { action, kind, name, targets, fields, operation: Operation::Access(change) });
        };
        match change {
            Change::CreateUser(user) => {
                step(Action::Create, Kind::User, user.name(), user_differences(None, user), change.clone());
            }
            Change::UpdateUser(user) => {
                let found = access::get(session, &target.brokers(), user.name()).await.ok().flatten();
                let fields = user_differences(found.as_ref(), user);
                step(Action::of_put(true, &fields), Kind::User, user.name(), fields, change.clone());
            }
            Change::DeleteUser(name) => step(Action::Delete, Kind::User, name, Vec::new(), change.clone()),
            Change::CreateAcl(acl) | Change::UpdateAcl(acl) => {
                let found = read_acl(session, target, acl.name()).await.unwrap_or_default();
                let mut wanted = found.clone();
                wanted.extend(entries(&stored_policies(acl)?));
                let fields = differences(&found, &wanted);
                step(
                    Action::of_put(!found.is_empty(), &fields),
                    Kind::Acl,
                    acl.name(),
                    fields,
                    change.clone(),
                );
            }
            Change::DeleteAcl { subject, resource, policy_type } => {
                let found = read_acl(session, target, subject).await.unwrap_or_default();
                let mut fields = differences(&found, &Values::new());
                if let Some(resource) = resource {
                    let resource = Pattern::parse(resource).map_err(Invalid::Value)?.to_string();
                    fields.retain(|field| field.name == entry_name(policy_type.as_deref(), &resource));
                }
                let action = if resource.is_some() { Action::Update } else { Action::Delete };
                step(action, Kind::Acl, subject, fields, change.clone());
            }
        }
    }
    let own = session.security().credentials.as_ref().map(|own| own.access_key.as_str());
    let takes_rights = |step: &Step| {
        step.action == Action::Delete || step.fields.iter().any(|field| field.name != "password")
    };
    if let Some(user) =
        change.demoted().filter(|user| own == Some(user) && part.steps.iter().any(takes_rights))
    {
        let effect = format!("takes the rights of {user}, who makes it");
        part.risks.push(Risk::new(Danger::LockOut, effect));
    }
    Ok(part)
}

/// Never shows a password.
fn user_differences(found: Option<&UserInfo>, named: &UserInfo) -> Vec<Field> {
    let found = found.cloned().unwrap_or_default();
    let mut fields = Vec::new();
    if named.password.as_ref().is_some_and(|new| new == MASK || found.password.as_ref() != Some(new)) {
        fields.push(Field { name: "password".into(), from: Value::Null, to: MASK.into() });
    }
    for (name, old, new) in
        [("type", found.user_type, &named.user_type), ("status", found.user_status, &named.user_status)]
    {
        if new.as_ref().is_some_and(|new| old.as_ref().is_none_or(|old| !old.eq_ignore_ascii_case(new))) {
            fields.push(Field { name: name.into(), from: old.into(), to: new.clone().into() });
        }
    }
    fields
}

async fn read_acl(session: &Session, target: &Target, subject: &str) -> Result<Values> {
    let found: Option<AclInfo> = access::get(session, &target.brokers(), subject).await?;
    found.map_or_else(|| Ok(Values::new()), |acl| Ok(entries(&stored_policies(&acl)?)))
}

/// Describes the entries for each resource.
fn entries(policies: &[PolicyInfo]) -> Values {
    let mut all: BTreeMap<String, Vec<String>> = BTreeMap::new();
    for policy in policies {
        for entry in &policy.entries {
            let name =
                entry_name(policy.policy_type.as_deref(), entry.resource.as_deref().unwrap_or_default());
            let mut text =
                format!("{} {}", entry.decision.as_deref().unwrap_or_default(), entry.actions.join("+"));
            if !entry.source_ips.is_empty() {
                text += &format!(" from {}", entry.source_ips.join("+"));
            }
            all.entry(name).or_default().push(text);
        }
    }
    all.into_iter().map(|(name, texts)| (name, texts.join(" and ").into())).collect()
}

fn entry_name(policy_type: Option<&str>, resource: &str) -> String {
    match PolicyType::of_field(policy_type) {
        Ok(PolicyType::Default) => format!("{resource} (Default)"),
        _ => resource.to_owned(),
    }
}

pub(super) async fn quota(session: &Session, targets: &[Arc<Target>], change: &QuotaChange) -> Result<Part> {
    let mut part = Part::default();
    for target in targets {
        let all = target.quotas(session).await;
        let found =
            all.into_iter().flatten().find(|quota| (quota.kind, &quota.name) == (change.kind, &change.name));
        let found = found.map(|quota| quota.rates.clone()).unwrap_or_default();
        let mut wanted = found.clone();
        for (measure, setting) in &change.rates {
            match setting {
                Setting::Rate(rate) => wanted.insert(*measure, *rate),
                Setting::Default => wanted.remove(measure),
            };
        }
        let [old, new] =
            [&found, &wanted].map(|rates| serde_json::to_value(rates).and_then(serde_json::from_value));
        let fields = differences(&old.context("describe a quota")?, &new.context("describe a quota")?);
        let action = match (found.is_empty(), wanted.is_empty()) {
            (is_absent, true) if !is_absent || all.is_none() => Action::Delete,
            (is_absent, is_empty) => Action::of_put(!is_absent || is_empty, &fields),
        };
        part.add(Step {
            action,
            kind: Kind::Quota,
            name: format!("{} {}", change.kind.name(), change.name),
            targets: vec![Arc::clone(target)],
            fields,
            operation: Operation::Quota(change.clone()),
        });
    }
    Ok(part)
}
