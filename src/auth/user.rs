//! A user of ACL 2.0. Source: RocketMQ `User`, `AuthenticationMetadataManagerImpl`.

use quorate_base::model::limits::{self, Exceeded};
use quorate_protocol::remoting::body::{AclInfo, PolicyInfo, UserInfo};
use quorate_protocol::remoting::json;
use quorate_protocol::remoting::signature::{Credentials, Secret};
use serde::{Deserialize, Serialize};

use super::policy::{Acl, Decision, Entry};
use super::resource::{Action, Pattern, ResourceType, named};

named! {
    /// A Super user needs no policy.
    pub UserType, "user type" {
        Super = "Super",
        Normal = "Normal",
    }
}

named! {
    pub(crate) UserStatus, "user status" {
        Enable = "enable",
        Disable = "disable",
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "SavedUser", into = "SavedUser")]
pub struct User {
    pub name: String,
    /// Stored as given, because HMAC verification needs the secret itself.
    pub password: Secret,
    pub user_type: UserType,
    pub(crate) status: UserStatus,
    pub acl: Acl,
}

/// The fields of a user that a request sets.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "UserInfo", into = "UserInfo")]
pub struct UserUpdate {
    pub name: String,
    pub password: Option<Secret>,
    pub user_type: Option<UserType>,
    pub(crate) status: Option<UserStatus>,
}

#[derive(Serialize, Deserialize)]
struct SavedUser {
    #[serde(default)]
    policies: Vec<PolicyInfo>,
    user: UserInfo,
}

/// Returns the user name in a subject of the form `User:<name>`.
pub fn subject_name(subject: &str) -> Result<&str, String> {
    match subject.split_once(':') {
        Some((kind, name)) if kind.trim().eq_ignore_ascii_case("User") && !name.trim().is_empty() => Ok(name),
        _ => Err(format!("invalid subject {subject:?}; expected User:<name>")),
    }
}

impl User {
    pub(super) fn new_super(credentials: Credentials) -> Self {
        Self {
            name: credentials.access_key,
            password: credentials.secret_key,
            user_type: UserType::Super,
            status: UserStatus::Enable,
            acl: Acl::default(),
        }
    }

    /// Returns a user that may read the status of the cluster, as a gateway does to find the leaders.
    pub(super) fn new_gateway(credentials: Credentials, cluster: &str) -> Self {
        let pattern = Pattern::Literal(ResourceType::Cluster, cluster.to_owned());
        let entry =
            Entry { pattern, actions: vec![Action::Get], sources: Vec::new(), decision: Decision::Allow };
        Self {
            user_type: UserType::Normal,
            acl: Acl::new(vec![entry], Vec::new()),
            ..Self::new_super(credentials)
        }
    }

    pub fn is_super(&self) -> bool {
        self.user_type == UserType::Super
    }

    pub fn is_same_apart_from_acl(&self, other: &Self) -> bool {
        (&self.name, &self.password, self.user_type, self.status)
            == (&other.name, &other.password, other.user_type, other.status)
    }

    pub fn subject(&self) -> String {
        format!("User:{}", self.name)
    }

    pub fn info(&self, with_password: bool) -> UserInfo {
        UserInfo {
            password: with_password.then(|| self.password.expose().to_owned()),
            user_status: Some(self.status.to_string()),
            user_type: Some(self.user_type.to_string()),
            username: Some(self.name.clone()),
        }
    }

    /// Returns the policy entries whose resource contains `resource_filter`, if there are any.
    pub fn acl_info(&self, resource_filter: &str) -> Option<AclInfo> {
        let policies = self.acl.infos(resource_filter);
        (!policies.is_empty()).then(|| AclInfo { policies, subject: Some(self.subject()) })
    }

    /// Checks the limits on the parts of a user.
    pub fn check_limits(&self) -> Result<(), Exceeded> {
        limits::USER_NAME.check_len(&self.name)?;
        limits::PASSWORD.check_len(self.password.expose())?;
        self.acl.check_limits()
    }

    /// Returns the size of the stored form.
    pub fn bytes(&self) -> usize {
        json::to_vec(self).len()
    }
}

impl UserUpdate {
    /// Returns the new user that these fields describe.
    pub fn into_user(self) -> Result<User, String> {
        Ok(User {
            name: self.name,
            password: self.password.ok_or("password can not be blank")?,
            user_type: self.user_type.unwrap_or(UserType::Normal),
            status: self.status.unwrap_or(UserStatus::Enable),
            acl: Acl::default(),
        })
    }

    pub(super) fn applied_to(&self, user: &User) -> User {
        User {
            password: self.password.as_ref().unwrap_or(&user.password).clone(),
            user_type: self.user_type.unwrap_or(user.user_type),
            status: self.status.unwrap_or(user.status),
            ..user.clone()
        }
    }
}

/// A blank field counts as absent.
impl TryFrom<UserInfo> for UserUpdate {
    type Error = String;

    fn try_from(info: UserInfo) -> Result<Self, String> {
        let given = |field: Option<String>| field.filter(|text| !text.trim().is_empty());
        let name = given(info.username).ok_or("The username is blank")?;
        if name.contains(char::is_control) {
            return Err(format!("the username {name:?} contains a control character"));
        }
        Ok(Self {
            name,
            password: given(info.password).map(Secret::new),
            user_type: given(info.user_type).as_deref().map(UserType::parse).transpose()?,
            status: given(info.user_status).as_deref().map(UserStatus::parse).transpose()?,
        })
    }
}

impl From<UserUpdate> for UserInfo {
    fn from(update: UserUpdate) -> Self {
        Self {
            password: update.password.map(|password| password.expose().to_owned()),
            user_status: update.status.map(|status| status.to_string()),
            user_type: update.user_type.map(|user_type| user_type.to_string()),
            username: Some(update.name),
        }
    }
}

impl TryFrom<SavedUser> for User {
    type Error = String;

    fn try_from(saved: SavedUser) -> Result<Self, String> {
        Ok(Self { acl: Acl::parse(&saved.policies)?, ..UserUpdate::try_from(saved.user)?.into_user()? })
    }
}

impl From<User> for SavedUser {
    fn from(user: User) -> Self {
        Self { policies: user.acl.infos(""), user: user.info(true) }
    }
}
