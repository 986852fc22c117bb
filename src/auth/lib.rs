//! Users, their permissions, and the decision on a request, independent of its protocol.
//!
//! Both generations of Apache RocketMQ's access control are here: ACL 2.0, whose users are metadata, and ACL 1.0
//! (`plain`), whose accounts are in YAML files. [`AccessControl`] applies the one that the configuration selects.

mod access_control;
mod change;
pub(crate) mod changes;
mod configured;
pub(crate) mod credentials_file;
mod denied;
pub(crate) mod fuzz;
mod plain;
mod policy;
mod principal;
mod resource;
#[cfg(test)]
mod tests;
mod user;
mod user_table;

pub(crate) use access_control::AccessControl;
pub(crate) use change::Change;
pub use change::UserChange;
pub(crate) use configured::{initial_credentials, inner_credentials};
pub(crate) use denied::Denied;
pub(crate) use policy::{Acl, PolicyType};
pub(crate) use principal::Principal;
pub(crate) use resource::{Action, Pattern, Resource};
pub(crate) use user::{User, UserType, UserUpdate, subject_name};
pub(crate) use user_table::{SavedUsers, UserTable, Users};
