//! The users of each broker group and their policies, and changes of both. No response contains a password.

use std::collections::BTreeMap;

use quorate_protocol::remoting::body::{AclInfo, BrokerData, PolicyEntryInfo, PolicyInfo, UserInfo};
use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::call::{Call, query_groups};
use super::change::Consent;
use super::error::{Error, Result};
use super::listing::{Listing, Row, SortKey};
use crate::ops::access::{self, Change, Filter};
use crate::ops::change;

/// A user, and the broker groups on which it has exactly these properties.
#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
struct UserRow {
    name: String,
    #[serde(rename = "type")]
    kind: Option<String>,
    status: Option<String>,
    policies: Vec<PolicyInfo>,
    broker_names: Vec<String>,
}

impl Row for UserRow {
    const SORT_KEYS: &'static [SortKey<Self>] = &[];

    fn name(&self) -> &str {
        &self.name
    }
}

pub(super) async fn list(call: &mut Call, listing: Listing) -> Result<Value> {
    let session = call.session();
    let responses = query_groups(&session.broker_groups(None).await?, async |group: &BrokerData| {
        let users: Vec<UserInfo> = access::list(&session, group, Filter::default()).await?;
        Ok((users, access::list::<AclInfo>(&session, group, Filter::default()).await?))
    })
    .await?;
    call.warnings.extend(responses.warnings);
    let mut by_name: BTreeMap<String, Vec<UserRow>> = BTreeMap::new();
    for (broker_name, (users, acls)) in responses.by_group {
        let mut policies: BTreeMap<_, _> =
            acls.into_iter().filter_map(|acl| Some((acl.subject?, acl.policies))).collect();
        for UserInfo { username, user_type: kind, user_status: status, .. } in users {
            let name = username.unwrap_or_default();
            let policies = policies.remove(&format!("User:{name}")).unwrap_or_default();
            let variants = by_name.entry(name.clone()).or_default();
            let is_same =
                |row: &&mut UserRow| row.kind == kind && row.status == status && row.policies == policies;
            match variants.iter_mut().find(is_same) {
                Some(row) => row.broker_names.push(broker_name.clone()),
                None => variants.push(UserRow {
                    name,
                    kind,
                    status,
                    policies,
                    broker_names: vec![broker_name.clone()],
                }),
            }
        }
    }
    listing.page(&by_name.into_values().flatten().collect::<Vec<_>>())
}

/// Absent fields keep their value, or have their default in a new user.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct User {
    name: String,
    password: Option<String>,
    #[serde(rename = "type")]
    kind: Option<String>,
    status: Option<String>,
    cluster: Option<String>,
}

impl User {
    fn info(&self) -> UserInfo {
        UserInfo {
            username: Some(self.name.clone()),
            password: self.password.clone(),
            user_type: self.kind.clone(),
            user_status: self.status.clone(),
        }
    }
}

pub(super) async fn create(call: &mut Call, user: User) -> Result<Value> {
    not_blank("password", user.password.as_deref().unwrap_or_default())?;
    apply(call, user.cluster.as_deref(), Change::CreateUser(user.info())).await
}

pub(super) async fn update(call: &mut Call, user: User) -> Result<Value> {
    apply(call, user.cluster.as_deref(), Change::UpdateUser(user.info())).await
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Deletion {
    name: String,
    cluster: Option<String>,
}

pub(super) async fn delete(call: &mut Call, Deletion { name, cluster }: Deletion) -> Result<Value> {
    apply(call, cluster.as_deref(), Change::DeleteUser(name)).await
}

#[derive(Debug, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub(super) struct Grant {
    name: String,
    resource: String,
    actions: Vec<String>,
    decision: String,
    #[serde(default)]
    source_ips: Vec<String>,
    cluster: Option<String>,
}

/// Adds an entry to a user's ACL, or replaces the entry for the same resource.
pub(super) async fn grant(call: &mut Call, grant: Grant) -> Result<Value> {
    let Grant { name, resource, actions, decision, source_ips, cluster } = grant;
    not_blank("resource", &resource)?;
    not_blank("actions", &actions.concat())?;
    let entry = PolicyEntryInfo { resource: Some(resource), actions, decision: Some(decision), source_ips };
    let policies = vec![PolicyInfo { entries: vec![entry], policy_type: None }];
    let acl = AclInfo { subject: Some(format!("User:{name}")), policies };
    apply(call, cluster.as_deref(), Change::CreateAcl(acl)).await
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Revocation {
    name: String,
    resource: String,
    cluster: Option<String>,
}

pub(super) async fn revoke(
    call: &mut Call,
    Revocation { name, resource, cluster }: Revocation,
) -> Result<Value> {
    // A broker takes a blank resource for a request to delete the whole ACL.
    not_blank("resource", &resource)?;
    let subject = format!("User:{name}");
    apply(
        call,
        cluster.as_deref(),
        Change::DeleteAcl { subject, resource: Some(resource), policy_type: None },
    )
    .await
}

async fn apply(call: &mut Call, cluster: Option<&str>, change: Change) -> Result<Value> {
    call.change(cluster, change::Change::Access(change), Consent::default()).await
}

fn not_blank(field: &str, value: &str) -> Result<()> {
    if value.trim().is_empty() { Err(Error::bad_request(format!("{field} is empty"))) } else { Ok(()) }
}
