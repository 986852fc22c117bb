//! Reads and changes users and ACLs. Each broker group has its own.

use std::collections::BTreeSet;
use std::io::{self, BufRead as _};
use std::path::Path;

use anyhow::{Context as _, Result, bail, ensure};
use quorate_auth::{Acl, subject_name};
use quorate_base::env::{Disk, decode_text, is_malformed};
use quorate_client::{Request, request};
use quorate_protocol::remoting::ResponseCode;
use quorate_protocol::remoting::body::{AclInfo, BrokerData, PolicyInfo, UserInfo};
use quorate_protocol::remoting::header::{
    AclRequestHeader, DeleteAclRequestHeader, ListAclsRequestHeader, ListUsersRequestHeader,
    UserRequestHeader,
};
use quorate_protocol::remoting::signature::Credentials;

use super::change::Invalid;
use super::name_server_users;
use crate::client::{Problems, Session, is_refused, only};

/// What a broker returns instead of a password that the caller may not see.
pub(crate) const MASK: &str = "******";

/// A change to the users or ACLs of a broker.
#[derive(Debug, Clone, PartialEq)]
pub(crate) enum Change {
    CreateUser(UserInfo),
    /// Fields that are `None` keep their values.
    UpdateUser(UserInfo),
    /// Also deletes the user's ACL.
    DeleteUser(String),
    CreateAcl(AclInfo),
    /// Replaces the entries for the resources that it names.
    UpdateAcl(AclInfo),
    /// Deletes the entries for one resource, or the whole ACL.
    DeleteAcl {
        subject: String,
        resource: Option<String>,
        policy_type: Option<String>,
    },
}

impl Change {
    /// Returns the user that may lose its rights.
    pub(super) fn demoted(&self) -> Option<&str> {
        let is = |field: &Option<String>, value: &str| {
            field.as_ref().is_some_and(|set| set.eq_ignore_ascii_case(value))
        };
        match self {
            Self::DeleteUser(name) => Some(name),
            Self::UpdateUser(user) if is(&user.user_status, "disable") || is(&user.user_type, "Normal") => {
                Some(user.name())
            }
            _ => None,
        }
    }

    /// Returns the user whose present credentials lose their rights, and the password that replaces them.
    fn revoked(&self) -> Option<(&str, Option<&str>)> {
        match self {
            Self::UpdateUser(user) if user.password.is_some() => {
                Some((user.name(), user.password.as_deref()))
            }
            _ => self.demoted().map(|name| (name, None)),
        }
    }

    fn request(&self) -> Request {
        match self {
            Self::CreateUser(user) => request::auth_create_user(&user_header(user.name()), user),
            Self::UpdateUser(user) => request::auth_update_user(&user_header(user.name()), user),
            Self::DeleteUser(name) => request::auth_delete_user(&user_header(name)),
            Self::CreateAcl(acl) => request::auth_create_acl(&acl_header(acl.name()), acl),
            Self::UpdateAcl(acl) => request::auth_update_acl(&acl_header(acl.name()), acl),
            Self::DeleteAcl { subject, resource, policy_type } => {
                request::auth_delete_acl(&DeleteAclRequestHeader {
                    subject: Some(subject.clone()),
                    policy_type: policy_type.clone(),
                    resource: trimmed(resource.as_deref()),
                })
            }
        }
    }
}

/// Returns the first line of a file. `-` is standard input.
pub(crate) fn read_password(file: &Path) -> Result<String> {
    let bytes = if file.as_os_str() == "-" {
        io::stdin().lock().split(b'\n').next().transpose().map(Option::unwrap_or_default)
    } else {
        Disk::real().read(file)
    };
    let bytes = bytes.with_context(|| format!("read {}", file.display()))?;
    let text = decode_text(&bytes).with_context(|| format!("read {}", file.display()))?;
    let line = text.lines().next().unwrap_or_default().to_owned();
    ensure!(!is_malformed(&line), "the password in {} is not valid UTF-8", file.display());
    Ok(line)
}

pub(crate) fn check_user(user: &UserInfo) -> Result<(), Invalid> {
    for (field, value) in [("name", &user.username), ("password", &user.password)] {
        if value.as_ref().is_some_and(|value| value.trim().is_empty()) {
            return Err(Invalid::Value(format!("the {field} is empty")));
        }
    }
    for (field, value, [first, second]) in
        [("type", &user.user_type, ["Normal", "Super"]), ("status", &user.user_status, ["enable", "disable"])]
    {
        if let Some(value) = value
            .as_ref()
            .filter(|value| [first, second].iter().all(|known| !known.eq_ignore_ascii_case(value)))
        {
            return Err(Invalid::Value(format!("{field} is \"{value}\"; use {first} or {second}")));
        }
    }
    Ok(())
}

/// Returns the policies as a broker stores them.
pub(super) fn stored_policies(acl: &AclInfo) -> Result<Vec<PolicyInfo>, Invalid> {
    let parsed = subject_name(acl.name()).and_then(|_| Acl::parse(&acl.policies));
    Ok(parsed.map_err(|reason| Invalid::Value(format!("ACL of {}: {reason}", acl.name())))?.infos(""))
}

/// Returns the changes that turn `found` into `wanted`. An update keeps the entries of other resources, so those are deleted afterwards.
pub(super) fn replace_acl(wanted: &AclInfo, found: Option<&AclInfo>) -> Result<Vec<Change>> {
    let resources = |acl: &AclInfo| {
        let mut all = BTreeSet::new();
        for policy in stored_policies(acl)? {
            all.extend(policy.entries.into_iter().map(|entry| (policy.policy_type.clone(), entry.resource)));
        }
        anyhow::Ok(all)
    };
    let (kept, mut changes) = (resources(wanted)?, Vec::new());
    if !kept.is_empty() {
        changes.push(wanted.put(found.is_some())?);
    }
    for (policy_type, resource) in
        found.map(resources).transpose()?.unwrap_or_default().difference(&kept).cloned()
    {
        changes.push(Change::DeleteAcl { subject: wanted.name().to_owned(), resource, policy_type });
    }
    Ok(changes)
}

/// Applies a change, and returns the brokers that accepted it. `addresses` should include slaves, because those of
/// Apache RocketMQ do not copy users and ACLs.
pub(super) async fn apply(
    session: &Session,
    addresses: &[String],
    change: &Change,
    problems: &mut Problems,
) -> Vec<String> {
    let request = change.request();
    let Some((user, password)) = change.revoked() else {
        return session.ask_all(addresses, &request, problems).await;
    };
    let is_own = session.security().credentials.as_ref().is_some_and(|own| own.access_key == user);
    let done = match password {
        Some(password) if is_own => {
            change_own_password(session, addresses, &request, Credentials::new(user, password), problems)
                .await
        }
        _ => session.ask_all(addresses, &request, problems).await,
    };
    if !done.is_empty() {
        for address in name_server_users::stale(session, user, password).await {
            problems.notice(format_args!(
                "name server {address} keeps the old password of {user:?}; change its initAuthenticationUser, and restart it"
            ));
        }
    }
    done
}

/// A broker that has received the change from its leader or master accepts only the new password. The old one is tried first,
/// because the change can arrive between the two attempts.
async fn change_own_password(
    session: &Session,
    addresses: &[String],
    request: &Request,
    new: Credentials,
    problems: &mut Problems,
) -> Vec<String> {
    let (renewed, mut done) = (session.with_credentials(new), Vec::new());
    for address in addresses {
        let result = match session.ask(address, request.clone()).await {
            Err(error) if is_refused(&error, ResponseCode::NoPermission) => {
                renewed.ask(address, request.clone()).await.map_err(|_| error)
            }
            result => result,
        };
        done.extend(problems.or_problem(result).map(|_| address.clone()));
    }
    done
}

/// A user or an ACL.
pub(crate) trait Entry: Sized {
    const NOUN: &str;

    fn name(&self) -> &str;

    /// Returns the change that stores a copy of the entry.
    fn put(&self, exists: bool) -> Result<Change>;

    fn get_request(name: &str) -> Request<Option<Self>>;

    fn list_request(filter: Filter<'_>) -> Request<Option<Vec<Self>>>;
}

impl Entry for UserInfo {
    const NOUN: &str = "user";

    fn get_request(name: &str) -> Request<Option<Self>> {
        request::auth_get_user(&user_header(name))
    }

    fn list_request(filter: Filter<'_>) -> Request<Option<Vec<Self>>> {
        request::auth_list_user(&ListUsersRequestHeader { filter: trimmed(filter.name) })
    }

    fn name(&self) -> &str {
        self.username.as_deref().unwrap_or_default()
    }

    fn put(&self, exists: bool) -> Result<Change> {
        if self.password.as_deref().is_none_or(|password| password == MASK) {
            bail!("the source did not return the password; use the credentials of a Super user");
        }
        Ok(if exists { Change::UpdateUser(self.clone()) } else { Change::CreateUser(self.clone()) })
    }
}

impl Entry for AclInfo {
    const NOUN: &str = "acl";

    fn get_request(name: &str) -> Request<Option<Self>> {
        request::auth_get_acl(&acl_header(name))
    }

    fn list_request(filter: Filter<'_>) -> Request<Option<Vec<Self>>> {
        let (subject_filter, resource_filter) = (trimmed(filter.name), trimmed(filter.resource));
        request::auth_list_acl(&ListAclsRequestHeader { subject_filter, resource_filter })
    }

    fn name(&self) -> &str {
        self.subject.as_deref().unwrap_or_default()
    }

    fn put(&self, exists: bool) -> Result<Change> {
        Ok(if exists { Change::UpdateAcl(self.clone()) } else { Change::CreateAcl(self.clone()) })
    }
}

/// Texts that listed entries must contain.
#[derive(Debug, Default, Clone, Copy)]
pub(crate) struct Filter<'a> {
    pub(crate) name: Option<&'a str>,
    /// Applies only to ACLs.
    pub(crate) resource: Option<&'a str>,
}

pub(crate) async fn list<T: Entry>(
    session: &Session,
    brokers: &BrokerData,
    filter: Filter<'_>,
) -> Result<Vec<T>> {
    Ok(session.read_group(brokers, &T::list_request(filter)).await?.unwrap_or_default())
}

pub(crate) async fn get<T: Entry>(session: &Session, brokers: &BrokerData, name: &str) -> Result<Option<T>> {
    session.read_group(brokers, &T::get_request(name)).await
}

/// Creates or updates an entry of another broker at `address`.
pub(crate) async fn copy<T: Entry>(session: &Session, address: &str, entry: &T) -> Result<()> {
    let exists = get::<T>(session, &only(address), entry.name()).await?.is_some();
    session.ask(address, entry.put(exists)?.request()).await
}

fn user_header(name: &str) -> UserRequestHeader {
    UserRequestHeader { username: Some(name.to_owned()) }
}

fn acl_header(subject: &str) -> AclRequestHeader {
    AclRequestHeader { subject: Some(subject.to_owned()) }
}

fn trimmed(text: Option<&str>) -> Option<String> {
    text.map(|text| text.trim().to_owned())
}
