//! ACL 1.0: accounts and white lists in YAML files. Source: RocketMQ 4.9.8 `PlainPermissionManager`.

mod account;
mod address;
mod document;
mod files;
#[cfg(test)]
mod tests;
mod yaml;

pub(crate) use account::Account;
pub(crate) use files::AclFiles;
pub(super) use files::no_access_key;
