//! An account of ACL 1.0, its permissions, and its conversion to a user of ACL 2.0.

use std::collections::BTreeMap;

use quorate_base::model::system_topic;
use quorate_protocol::remoting::signature::Secret;

use super::address::Addresses;
use crate::denied::Denied;
use crate::policy::{Acl, Decision, Entry};
use crate::resource::{Action, Pattern, Resource, ResourceType};
use crate::user::{User, UserStatus, UserType};

/// The actions that a permission grants. `DENY` grants none.
pub(super) type Permission = &'static [Action];

pub(super) fn parse_permission(text: &str) -> Option<Permission> {
    match text.trim() {
        "DENY" => Some(&[]),
        "PUB" => Some(&[Action::Pub]),
        "SUB" => Some(&[Action::Sub]),
        "PUB|SUB" | "SUB|PUB" => Some(&[Action::Pub, Action::Sub]),
        _ => None,
    }
}

/// An account's permissions for topics or for groups.
#[derive(Debug, Default)]
pub(super) struct Permissions {
    pub(super) default: Permission,
    pub(super) by_name: BTreeMap<String, Permission>,
}

#[derive(Debug)]
pub struct Account {
    pub(crate) access_key: String,
    pub(crate) is_admin: bool,
    pub(crate) secret_key: Secret,
    /// Requests from these addresses skip the signature and permission checks.
    pub(super) whitelist: Addresses,
    pub(super) topics: Permissions,
    pub(super) groups: Permissions,
}

impl Account {
    /// ACL 1.0 has permissions for Pub and Sub only. Every account may read metadata, and administrators may change it.
    pub(crate) fn authorize(&self, resource: Resource<'_>, actions: &[Action]) -> Result<(), Denied> {
        let includes = |wanted: [Action; 2]| actions.iter().any(|action| wanted.contains(action));
        let (kind, name, permissions) = match resource {
            Resource::Topic(system_topic::TRACE) if actions.contains(&Action::Pub) => return Ok(()),
            Resource::Topic(name) if includes([Action::Pub, Action::Sub]) => ("topic", name, &self.topics),
            Resource::Group(name) if includes([Action::Pub, Action::Sub]) => ("group", name, &self.groups),
            _ if self.is_admin || includes([Action::Get, Action::List]) => return Ok(()),
            _ => return Err(self.needs_admin()),
        };
        if self.is_admin && !self.lists_permissions() {
            return Ok(());
        }
        let granted = permissions.by_name.get(name).unwrap_or(&permissions.default);
        if granted.iter().any(|action| actions.contains(action)) {
            return Ok(());
        }
        Err(Denied::v1(format_args!("No default permission for {kind}:{name}")))
    }

    /// Listed permissions restrict an administrator too, as in Apache RocketMQ before 5.1.1.
    pub(super) fn lists_permissions(&self) -> bool {
        !self.topics.by_name.is_empty() || !self.groups.by_name.is_empty()
    }

    pub(crate) fn needs_admin(&self) -> Denied {
        let key = &self.access_key;
        Denied::v1(format_args!("Need admin permission for this request, but accessKey={key} is not"))
    }

    /// Converts the account as Apache RocketMQ's `AuthMigrator` does. The white list has no equivalent.
    pub(super) fn to_user(&self) -> User {
        let entry = |pattern, granted: Permission| {
            let (actions, decision) = match granted {
                [] => (vec![Action::All], Decision::Deny),
                granted => (granted.to_vec(), Decision::Allow),
            };
            Entry { pattern, actions, sources: Vec::new(), decision }
        };
        let (mut custom, mut default) = (Vec::new(), Vec::new());
        for (kind, permissions) in [(ResourceType::Topic, &self.topics), (ResourceType::Group, &self.groups)]
        {
            // ACL 1.0 has no wildcards. An entry with one matches nothing there, so it must not grant anything here.
            let literal = |name| {
                Pattern::parse(&format!("{kind}:{name}"))
                    .ok()
                    .filter(|pattern| matches!(pattern, Pattern::Literal(..)))
            };
            let entries = permissions.by_name.iter();
            custom.extend(entries.filter_map(|(name, granted)| Some(entry(literal(name)?, granted))));
            default.push(entry(Pattern::Prefix(kind, String::new()), permissions.default));
        }
        User {
            name: self.access_key.clone(),
            password: self.secret_key.clone(),
            user_type: if self.is_admin { UserType::Super } else { UserType::Normal },
            status: UserStatus::Enable,
            acl: Acl::new(custom, default),
        }
    }
}
