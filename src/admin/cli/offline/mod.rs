//! Commands that work on the files of a stopped broker and contact no broker.

pub(super) mod convert;
mod features;
pub(super) mod promote;
pub(super) mod restore;
mod restore_list;
