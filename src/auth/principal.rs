//! The result of authentication.

use std::sync::Arc;

use quorate_protocol::remoting::signature::Secret;

use super::plain::Account;
use super::user::User;

/// Who sent a request. It reflects the rules at the time of authentication, so do not keep it for later requests.
#[derive(Debug, Clone)]
pub enum Principal {
    /// No credentials were verified.
    Anonymous,
    /// Another server, which signed with `innerClientAuthenticationCredentials`.
    Internal(Arc<User>),
    /// A user of ACL 2.0.
    User(Arc<User>),
    /// An account of ACL 1.0.
    Account(Arc<Account>),
    /// An address in a white list of ACL 1.0, which bypasses all checks.
    Whitelisted,
}

impl Principal {
    /// Returns the name that the signature proves.
    pub fn name(&self) -> Option<&str> {
        match self {
            Self::Internal(user) | Self::User(user) => Some(&user.name),
            Self::Account(account) => Some(&account.access_key),
            Self::Anonymous | Self::Whitelisted => None,
        }
    }

    /// Returns the secret that verified the signature.
    pub fn secret(&self) -> Option<&Secret> {
        match self {
            Self::Internal(user) | Self::User(user) => Some(&user.password),
            Self::Account(account) => Some(&account.secret_key),
            Self::Anonymous | Self::Whitelisted => None,
        }
    }

    pub fn is_internal(&self) -> bool {
        matches!(self, Self::Internal(_))
    }

    /// Returns whether a Super user or an ACL 1.0 administrator signed the request.
    pub fn is_super(&self) -> bool {
        match self {
            Self::Internal(user) | Self::User(user) => user.is_super(),
            Self::Account(account) => account.is_admin,
            Self::Anonymous | Self::Whitelisted => false,
        }
    }
}
