//! Authenticates callers and authorizes their actions, under ACL 2.0 or ACL 1.0.
//!
//! A request that passes allocates nothing here, and takes one read lock for one lookup.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;

use quorate_base::env::Disk;
use quorate_config::{BrokerConfig, Loaded, list_items};
use quorate_protocol::remoting::signature::{Credentials, Secret};

use super::configured::{accepted_inner_credentials, gateway_credentials, initial_credentials};
use super::denied::{Denied, Lookup};
use super::plain::AclFiles;
use super::policy::Decision;
use super::principal::Principal;
use super::resource::{Action, Resource};
use super::user::{User, UserStatus};
use super::user_table::UserTable;

#[derive(Debug)]
enum Mode {
    Off,
    V1(Box<AclFiles>),
    V2 { authorizes: bool },
}

/// The access rules of one broker. Its settings do not change at run time.
#[derive(Debug)]
pub struct AccessControl {
    mode: Mode,
    is_audit_only: bool,
    unauthenticated_codes: Vec<i32>,
    unauthorized_codes: Vec<i32>,
    /// The gRPC methods in the two white lists.
    unauthenticated_methods: Vec<String>,
    unauthorized_methods: Vec<String>,
    /// The inner user, once for each accepted secret. The first one signs. It takes precedence over a stored user of its name.
    internal: Vec<Arc<User>>,
    /// `initAuthenticationUser`, `initGatewayUser` and migrated accounts. Each applies until it has been imported into `stored`.
    initial: BTreeMap<String, Arc<User>>,
    /// The name in `initAuthenticationUser`.
    administrator: Option<String>,
    /// The name in `initGatewayUser`.
    gateway: Option<String>,
    stored: UserTable,
}

impl AccessControl {
    /// Reads the credentials in the configuration and any ACL 1.0 files. The user table is empty until [`Self::with_users`].
    pub fn open(config: &Loaded<BrokerConfig>, disk: &Disk) -> Result<Self, String> {
        let internal = accepted_inner_credentials(&config.inner_client_authentication_credentials)?;
        let administrator = initial_credentials(&config.init_authentication_user)?;
        let is_internal = |name: &str| internal.iter().any(|internal| internal.access_key == name);
        if let Some(administrator) = &administrator
            && is_internal(&administrator.access_key)
            && !internal.contains(administrator)
        {
            return Err(format!(
                "initAuthenticationUser and innerClientAuthenticationCredentials give the user {:?} different passwords; \
                 use two names or one password",
                administrator.access_key
            ));
        }
        let mut initial = Vec::new();
        if config.migrate_auth_from_v1_enabled {
            initial = AclFiles::migrate(config, disk)?;
        }
        let name = administrator.as_ref().map(|administrator| administrator.access_key.clone());
        let gateway = gateway_credentials(&config.init_gateway_user)?;
        let gateway_name = gateway.as_ref().map(|gateway| gateway.access_key.clone());
        if let Some(gateway) = gateway {
            if is_internal(&gateway.access_key) || name.as_ref() == Some(&gateway.access_key) {
                return Err(format!(
                    "initGatewayUser: {:?} is also the name of a configured Super user; choose another name",
                    gateway.access_key
                ));
            }
            initial.push(User::new_gateway(gateway, &config.broker_cluster_name));
        }
        initial.extend(administrator.map(User::new_super));
        initial.retain(|user| !is_internal(&user.name));
        let mode = if config.authentication_enabled {
            Mode::V2 { authorizes: config.authorization_enabled }
        } else if config.acl_enable {
            Mode::V1(Box::new(AclFiles::open(config, disk)?))
        } else {
            Mode::Off
        };
        let codes = |list: &str| list_items(list).filter_map(|item| item.parse().ok()).collect();
        let methods = |list: &str| list_items(list).filter_map(grpc_method).map(str::to_owned).collect();
        Ok(Self {
            mode,
            is_audit_only: config.auth_audit_only,
            unauthenticated_codes: codes(&config.authentication_whitelist),
            unauthorized_codes: codes(&config.authorization_whitelist),
            unauthenticated_methods: methods(&config.authentication_whitelist),
            unauthorized_methods: methods(&config.authorization_whitelist),
            internal: internal.into_iter().map(User::new_super).map(Arc::new).collect(),
            initial: initial.into_iter().map(|user| (user.name.clone(), Arc::new(user))).collect(),
            administrator: name,
            gateway: gateway_name,
            stored: UserTable::default(),
        })
    }

    #[must_use]
    pub fn with_users(self, stored: UserTable) -> Self {
        Self { stored, ..self }
    }

    /// Returns whether requests need credentials.
    pub fn is_enabled(&self) -> bool {
        !matches!(self.mode, Mode::Off)
    }

    /// Returns whether a denied request is logged and served instead of rejected.
    pub fn is_audit_only(&self) -> bool {
        self.is_audit_only
    }

    /// Returns whether a denied request is rejected.
    pub fn is_enforced(&self) -> bool {
        self.is_enabled() && !self.is_audit_only
    }

    /// Returns whether a request code is in `authenticationWhitelist`.
    pub fn skips_authentication(&self, code: i32) -> bool {
        self.unauthenticated_codes.contains(&code)
    }

    /// Returns whether a request code is in `authorizationWhitelist`.
    pub fn skips_authorization(&self, code: i32) -> bool {
        self.unauthorized_codes.contains(&code)
    }

    /// Returns whether the request of a gRPC method is in `authenticationWhitelist`.
    pub fn skips_authentication_of(&self, method: &str) -> bool {
        self.unauthenticated_methods.iter().any(|listed| listed == method)
    }

    /// Returns whether the request of a gRPC method is in `authorizationWhitelist`.
    pub fn skips_authorization_of(&self, method: &str) -> bool {
        self.unauthorized_methods.iter().any(|listed| listed == method)
    }

    /// Returns `innerClientAuthenticationCredentials`.
    pub fn internal_credentials(&self) -> Option<Credentials> {
        let user = self.internal.first()?;
        Some(Credentials { access_key: user.name.clone(), secret_key: user.password.clone() })
    }

    /// Returns the names in `initAuthenticationUser` and `initGatewayUser`.
    pub fn configured_users(&self) -> Vec<String> {
        self.administrator.iter().chain(&self.gateway).cloned().collect()
    }

    /// Returns the accepted passwords of `innerClientAuthenticationCredentials`. The first one signs.
    pub fn internal_secrets(&self) -> impl Iterator<Item = &Secret> {
        self.internal.iter().map(|user| &user.password)
    }

    /// Identifies a caller that claims to be `name`. `verify` checks the request's signature against a secret.
    ///
    /// With access control off, it still identifies the users of ACL 2.0.
    pub fn authenticate(
        &self,
        name: Option<&str>,
        source: IpAddr,
        verify: impl Fn(&Secret) -> bool,
    ) -> Result<Principal, Denied> {
        let name = name.filter(|name| !name.is_empty());
        let is_internal = name.is_some_and(|name| self.is_internal_user(name));
        if is_internal && let Some(user) = self.internal.iter().find(|user| verify(&user.password)) {
            return Ok(Principal::Internal(Arc::clone(user)));
        }
        if let Mode::V1(files) = &self.mode {
            return files.authenticate(name, source.to_canonical(), verify);
        }
        let name = name.ok_or_else(no_user_name)?;
        let user = self.user(name).ok_or_else(|| Denied::unknown_user(name))?;
        if user.status == UserStatus::Disable {
            return Err(Denied::by_stored_user(&user, format_args!("User:{name} is disabled.")));
        }
        if is_internal || !verify(&user.password) {
            let remark = format_args!("check signature failed.");
            return Err(if is_internal { Denied::v2(remark) } else { Denied::by_stored_user(&user, remark) });
        }
        Ok(Principal::User(user))
    }

    /// Checks that a caller may perform at least one of `actions` on a resource.
    pub fn authorize(
        &self,
        principal: &Principal,
        source: IpAddr,
        resource: Resource<'_>,
        actions: &[Action],
    ) -> Result<(), Denied> {
        let user = match principal {
            _ if !self.authorizes() => return Ok(()),
            Principal::Anonymous => return Err(self.anonymous()),
            Principal::Internal(_) | Principal::Whitelisted => return Ok(()),
            Principal::Account(account) => return account.authorize(resource, actions),
            Principal::User(user) if user.is_super() => return Ok(()),
            Principal::User(user) => user,
        };
        let source = source.to_canonical();
        let reason = match user.acl.decide(resource, actions, source) {
            Some(Decision::Allow) => return Ok(()),
            Some(Decision::Deny) => "the decision is deny.",
            None => "no matched policies.",
        };
        let name = &user.name;
        Err(Denied::by_stored_user(
            user,
            format_args!("User:{name} has no permission to access {resource} from {source}, {reason}"),
        ))
    }

    /// Checks that a caller may perform an operation that no policy can grant.
    pub fn authorize_super(&self, principal: &Principal) -> Result<(), Denied> {
        match principal {
            _ if !self.authorizes() || principal.is_super() => Ok(()),
            Principal::Anonymous => Err(self.anonymous()),
            Principal::Internal(_) | Principal::Whitelisted => Ok(()),
            Principal::Account(account) => Err(account.needs_admin()),
            Principal::User(user) => Err(Denied::by_stored_user(
                user,
                format_args!(
                    "User:{} has no permission for this request, which requires a Super user.",
                    user.name
                ),
            )),
        }
    }

    /// Returns whether the user of a denial has been created, changed or deleted since it was looked up.
    pub fn is_outdated(&self, denied: &Denied) -> bool {
        match &denied.lookup {
            Some(Lookup::Absent(name)) => self.user(name).is_some(),
            Some(Lookup::Found(user)) => self.user(&user.name).as_ref() != Some(user),
            None => false,
        }
    }

    /// Returns the ACL 2.0 user that authenticates under a name.
    pub fn user(&self, name: &str) -> Option<Arc<User>> {
        if let Some(internal) = self.internal.first().filter(|user| user.name == name) {
            return Some(Arc::clone(internal));
        }
        let stored = self.stored.read();
        stored.get(name).or_else(|| self.initial.get(name).filter(|_| !stored.is_imported(name))).cloned()
    }

    /// Returns all ACL 2.0 users, sorted by name.
    pub fn users(&self) -> Vec<Arc<User>> {
        let (pending, stored) = (self.pending_imports(), self.stored.view());
        let in_rising_precedence = pending.iter().chain(stored.iter()).chain(self.internal.first());
        let by_name: BTreeMap<_, _> = in_rising_precedence.map(|user| (&user.name, user)).collect();
        by_name.into_values().cloned().collect()
    }

    /// Returns whether a name is that of `innerClientAuthenticationCredentials`.
    pub fn is_internal_user(&self, name: &str) -> bool {
        self.internal.first().is_some_and(|user| user.name == name)
    }

    /// Returns the users from the configuration that have not been imported into the user table.
    pub fn pending_imports(&self) -> Vec<Arc<User>> {
        let stored = self.stored.view();
        self.initial.values().filter(|user| !stored.is_imported(&user.name)).cloned().collect()
    }

    /// Returns `initAuthenticationUser` as it is configured, unless that is the inner user.
    pub fn configured_administrator(&self) -> Option<&Arc<User>> {
        self.initial.get(self.administrator.as_ref()?)
    }

    /// Returns one of [`Self::pending_imports`].
    pub fn pending_import(&self, name: &str) -> Option<Arc<User>> {
        self.initial.get(name).filter(|_| !self.stored.read().is_imported(name)).cloned()
    }

    /// Returns the ACL 1.0 files, if they apply.
    pub fn acl_files(&self) -> Option<&AclFiles> {
        match &self.mode {
            Mode::V1(files) => Some(files),
            Mode::Off | Mode::V2 { .. } => None,
        }
    }

    fn authorizes(&self) -> bool {
        matches!(self.mode, Mode::V1(_) | Mode::V2 { authorizes: true })
    }

    fn anonymous(&self) -> Denied {
        if self.acl_files().is_some() { super::plain::no_access_key() } else { no_user_name() }
    }
}

/// Returns the method of a white list item such as `apache.rocketmq.v2.QueryRouteRequest`.
fn grpc_method(item: &str) -> Option<&str> {
    let request = item.strip_prefix("apache.rocketmq.v2.")?;
    request.strip_suffix("Request").or_else(|| request.strip_suffix("Command"))
}

fn no_user_name() -> Denied {
    Denied::v2(format_args!("username cannot be null."))
}
