//! Manages the users and ACLs of ACL 2.0. Source: RocketMQ `AdminBrokerProcessor`, `AuthorizationMetadataManagerImpl`.
//!
//! `mqadmin -c` sends each change to every broker of a group. So a slave passes it to its master, and repeating a change succeeds.

use std::sync::Arc;
use std::time::Duration;

use quorate_auth::{Acl, Change, Pattern, PolicyType, User, UserType, UserUpdate, subject_name};
use quorate_base::model::limits;
use quorate_protocol::remoting::body::{AclInfo, UserInfo};
use quorate_protocol::remoting::header::{
    AclRequestHeader, DeleteAclRequestHeader, ListAclsRequestHeader, ListUsersRequestHeader,
    UserRequestHeader,
};
use tracing::{debug, warn};

use crate::context::Context;
use crate::error::Error;
use crate::slave::KnownMaster;
use crate::slave::users::{MasterUsers, UserChanges};

/// How often a leader retries the import of the configured users.
const IMPORT_INTERVAL: Duration = Duration::from_secs(1);

/// Who manages users.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Operator {
    /// A Super user, proved by a signature.
    Super,
    Other,
}

#[derive(Debug, Clone)]
pub(crate) struct UserAdmin {
    context: Arc<Context>,
    master: KnownMaster,
    pub(crate) changes: UserChanges,
}

/// Decodes AUTH_CREATE_USER. The name in the header takes precedence over the one in the body.
pub(crate) fn creation(header: UserRequestHeader, body: UserInfo) -> Result<Change, Error> {
    user_fields(header, body)?.into_user().map(Change::Create).map_err(Error::NoPermission)
}

pub(crate) fn update(header: UserRequestHeader, body: UserInfo) -> Result<Change, Error> {
    user_fields(header, body).map(Change::Update)
}

pub(crate) fn deletion(header: UserRequestHeader) -> Result<Change, Error> {
    user_name(header).map(Change::Delete)
}

/// Decodes AUTH_CREATE_ACL and AUTH_UPDATE_ACL, which have the same effect.
pub(crate) fn acl_merge(header: AclRequestHeader, body: &AclInfo) -> Result<Change, Error> {
    let name = subject(header.subject.as_deref())?;
    if body.subject.is_some() && subject(body.subject.as_deref())? != name {
        return Err(Error::InvalidParameter("the header and the body name different subjects".into()));
    }
    let acl = Acl::parse(&body.policies).map_err(Error::NoPermission)?;
    if acl.is_empty() {
        return Err(Error::NoPermission("The policy entries is empty.".into()));
    }
    acl.check_effective().map_err(Error::NoPermission)?;
    Ok(Change::MergeAcl { name, acl })
}

pub(crate) fn acl_deletion(header: &DeleteAclRequestHeader) -> Result<Change, Error> {
    let kind = PolicyType::of_field(header.policy_type.as_deref()).map_err(Error::NoPermission)?;
    let resource = header.resource.as_deref().filter(|resource| !resource.trim().is_empty());
    let pattern = resource.map(Pattern::parse).transpose().map_err(Error::NoPermission)?;
    let name = subject(header.subject.as_deref())?;
    Ok(Change::DeleteAcl { name, entry: pattern.map(|pattern| (kind, pattern)) })
}

impl UserAdmin {
    pub(crate) fn new(context: Arc<Context>, master: KnownMaster) -> Self {
        Self { context, master, changes: UserChanges::default() }
    }

    /// Validates and commits a change.
    pub(crate) async fn change(self, operator: Operator, change: Change) -> Result<(), Error> {
        let _one_at_a_time = self.changes.lock().await;
        let context = &self.context;
        limits::USER_NAME.check_len(change.name())?;
        if context.is_slave() {
            let master = MasterUsers::of(context, &self.master)?;
            self.check_operator(operator, &change, master.user_type(change.name()).await?)?;
            return master.change(context, change).await;
        }
        let permit = context.replication.permit()?;
        // A replaced leader must not validate against its outdated table.
        context.replication.confirm_leader().await?;
        let before = context.access.user(change.name());
        self.check_operator(operator, &change, before.as_ref().map(|user| user.user_type))?;
        self.check(&change, before.as_deref())?;
        let import =
            context.access.pending_import(change.name()).map(|user| Change::Import(User::clone(&user)));
        for change in import.into_iter().chain([change]) {
            context.replication.change(permit, change.into())?.committed().await?;
        }
        Ok(())
    }

    pub(crate) async fn get_user(
        self,
        operator: Operator,
        header: UserRequestHeader,
    ) -> Result<Option<UserInfo>, Error> {
        let name = user_name(header)?;
        self.catch_up().await;
        Ok(self.context.access.user(&name).map(|user| user.info(operator == Operator::Super)))
    }

    pub(crate) async fn list_users(
        self,
        operator: Operator,
        header: ListUsersRequestHeader,
    ) -> Result<Vec<UserInfo>, Error> {
        self.catch_up().await;
        let filter = header.filter.as_deref().unwrap_or_default().trim();
        let users = self.context.access.users().into_iter().filter(|user| user.name.contains(filter));
        Ok(users.map(|user| user.info(operator == Operator::Super)).collect())
    }

    pub(crate) async fn get_acl(self, header: AclRequestHeader) -> Result<Option<AclInfo>, Error> {
        let name = subject(header.subject.as_deref())?;
        self.catch_up().await;
        Ok(self.context.access.user(&name).ok_or_else(|| unknown_subject(&name))?.acl_info(""))
    }

    pub(crate) async fn list_acls(self, header: ListAclsRequestHeader) -> Result<Vec<AclInfo>, Error> {
        self.catch_up().await;
        let [subject, resource] = [&header.subject_filter, &header.resource_filter]
            .map(|filter| filter.as_deref().unwrap_or_default().trim());
        let users = self.context.access.users().into_iter().filter(|user| user.subject().contains(subject));
        Ok(users.filter_map(|user| user.acl_info(resource)).collect())
    }

    /// Stores the configured users and migrated accounts, so that they outlast their keys. Runs on the leader.
    pub(crate) async fn import_configured(self) {
        while let Err(error) = self.import_pending().await {
            debug!(%error, "cannot store the configured users; will retry");
            tokio::time::sleep(IMPORT_INTERVAL).await;
        }
    }

    /// Warns if the stored user has another password than `initAuthenticationUser`, once this replica has the stored one.
    pub(crate) async fn check_configured(self) {
        let access = &self.context.access;
        let Some(configured) = access.configured_administrator() else { return };
        while access.pending_import(&configured.name).is_some()
            || (self.context.is_in_group() && self.context.replication.read_barrier().await.is_err())
        {
            tokio::time::sleep(IMPORT_INTERVAL).await;
        }
        if access.user(&configured.name).is_some_and(|stored| stored.password != configured.password) {
            warn!(
                user = configured.name,
                "the password in initAuthenticationUser is ignored, because the store already has this user with another \
                 one; sign in with the stored password and run mqadmin updateUser, or correct the key"
            );
        }
    }

    async fn import_pending(&self) -> Result<(), Error> {
        for user in self.context.access.pending_imports() {
            let _one_at_a_time = self.changes.lock().await;
            self.context.change(Change::Import(User::clone(&user)).into()).await?;
        }
        Ok(())
    }

    /// Waits until this replica has applied all committed changes. Without a leader, reads show what the replica enforces.
    async fn catch_up(&self) {
        if let Err(error) = self.context.replication.read_barrier().await {
            debug!(%error, "returning users that may be outdated");
        }
    }

    /// Only a Super user may create, change or delete a Super user. `current` is the type of the affected user.
    fn check_operator(
        &self,
        operator: Operator,
        change: &Change,
        current: Option<UserType>,
    ) -> Result<(), Error> {
        let access = &self.context.access;
        if operator == Operator::Super || !access.is_enabled() || access.is_audit_only() {
            return Ok(());
        }
        let remark = |verb| format!("The super user can only be {verb} by super user");
        let is_super = current == Some(UserType::Super);
        match change {
            Change::Create(user) if user.is_super() => Err(Error::System(remark("create"))),
            Change::Update(update) if update.user_type == Some(UserType::Super) && !is_super => {
                Err(Error::System(remark("create")))
            }
            Change::Update(_) if is_super => Err(Error::NoPermission(remark("update"))),
            Change::Delete(_) if is_super => Err(Error::NoPermission(remark("delete"))),
            _ => Ok(()),
        }
    }

    fn check(&self, change: &Change, before: Option<&User>) -> Result<(), Error> {
        let name = change.name();
        let denied = |remark: &str| Err(Error::NoPermission(remark.into()));
        match (change, before) {
            (Change::Create(new), Some(old)) if new.is_same_apart_from_acl(old) => {}
            _ if self.context.access.is_internal_user(name) => {
                return denied(&format!(
                    "User:{name} is defined by innerClientAuthenticationCredentials; change that key and restart the brokers"
                ));
            }
            (Change::Create(_), Some(_)) => return denied("The user is existed"),
            (Change::Update(_), None) => return denied("The user is not exist"),
            (Change::MergeAcl { .. }, None) => return Err(unknown_subject(name)),
            _ => {}
        }
        let Some(after) = change.applied_to(before) else { return Ok(()) };
        after.check_limits()?;
        // A revocation must never fail, although "disable" is longer than "enable".
        if matches!(change, Change::Update(UserUpdate { password: None, .. })) {
            return Ok(());
        }
        let (old_bytes, new_bytes) = (before.map_or(0, User::bytes), after.bytes());
        limits::USER_BYTES.check_growth(old_bytes, new_bytes)?;
        let users = self.context.metadata.users().view();
        limits::Table::Users
            .limit()
            .check_added(users.count(), usize::from(before.is_none()))
            .map_err(Error::full)?;
        limits::Table::UserBytes
            .limit()
            .check_added(users.bytes(), new_bytes.saturating_sub(old_bytes))
            .map_err(Error::full)
    }
}

fn user_name(header: UserRequestHeader) -> Result<String, Error> {
    user_fields(header, UserInfo::default()).map(|fields| fields.name)
}

fn user_fields(header: UserRequestHeader, body: UserInfo) -> Result<UserUpdate, Error> {
    UserUpdate::try_from(UserInfo { username: header.username, ..body }).map_err(Error::InvalidParameter)
}

fn subject(subject: Option<&str>) -> Result<String, Error> {
    let name = subject_name(subject.unwrap_or_default()).map_err(Error::NoPermission)?;
    user_name(UserRequestHeader { username: Some(name.to_owned()) })
}

fn unknown_subject(name: &str) -> Error {
    Error::NoPermission(format!("The subject of User:{name} is not exist."))
}
