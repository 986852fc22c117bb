//! Headers of the requests that manage users and ACLs.

use serde::{Deserialize, Serialize};

/// AUTH_CREATE_USER (3001), AUTH_UPDATE_USER (3002), AUTH_DELETE_USER (3003) and AUTH_GET_USER (3004).
#[derive(Debug, Default, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct UserRequestHeader {
    pub username: Option<String>,
}

/// AUTH_LIST_USER (3005).
#[derive(Debug, Default, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct ListUsersRequestHeader {
    /// A part of the user name.
    pub filter: Option<String>,
}

/// AUTH_CREATE_ACL (3006), AUTH_UPDATE_ACL (3007) and AUTH_GET_ACL (3009).
#[derive(Debug, Default, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct AclRequestHeader {
    /// `User:<name>`.
    pub subject: Option<String>,
}

/// AUTH_DELETE_ACL (3008).
#[derive(Debug, Default, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct DeleteAclRequestHeader {
    /// `User:<name>`.
    pub subject: Option<String>,
    /// `Custom` if absent.
    pub policy_type: Option<String>,
    /// If absent, the whole ACL is deleted.
    pub resource: Option<String>,
}

/// AUTH_LIST_ACL (3010).
#[derive(Debug, Default, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct ListAclsRequestHeader {
    /// A part of the subject.
    pub subject_filter: Option<String>,
    /// A part of the resource.
    pub resource_filter: Option<String>,
}
