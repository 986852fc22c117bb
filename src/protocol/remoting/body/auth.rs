//! Users and ACLs of ACL 2.0. Source: RocketMQ `UserInfo`, `AclInfo`.

use std::fmt;

use serde::{Deserialize, Serialize};

/// The body of AUTH_CREATE_USER and AUTH_UPDATE_USER, and of the responses to AUTH_GET_USER and AUTH_LIST_USER.
#[derive(Default, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct UserInfo {
    /// Absent from responses, unless a Super user signed the request.
    pub password: Option<String>,
    /// `enable` or `disable`.
    pub user_status: Option<String>,
    /// `Super` or `Normal`.
    pub user_type: Option<String>,
    pub username: Option<String>,
}

impl fmt::Debug for UserInfo {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("UserInfo")
            .field("username", &self.username)
            .field("user_type", &self.user_type)
            .field("user_status", &self.user_status)
            .finish_non_exhaustive()
    }
}

/// The body of AUTH_CREATE_ACL and AUTH_UPDATE_ACL, and of the responses to AUTH_GET_ACL and AUTH_LIST_ACL.
#[derive(Debug, Default, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct AclInfo {
    pub policies: Vec<PolicyInfo>,
    /// `User:<name>`.
    pub subject: Option<String>,
}

#[derive(Debug, Default, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct PolicyInfo {
    pub entries: Vec<PolicyEntryInfo>,
    /// `Custom`, which is the default, or `Default`.
    pub policy_type: Option<String>,
}

#[derive(Debug, Default, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct PolicyEntryInfo {
    pub actions: Vec<String>,
    /// `Allow` or `Deny`.
    pub decision: Option<String>,
    /// `*`, `Type:*`, `Type:prefix*` or `Type:name`.
    pub resource: Option<String>,
    /// IP addresses and CIDR blocks. Empty matches every address.
    pub source_ips: Vec<String>,
}
