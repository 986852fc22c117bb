//! [`crate::Store`], which composes the parts, and the handles that write to it.

pub(crate) mod committer;
pub(crate) mod entry_log;
pub(crate) mod mirror;
pub(crate) mod open;
mod reads;
mod retention;
pub(crate) mod store;
pub(crate) mod threads;
pub(crate) mod writer;
