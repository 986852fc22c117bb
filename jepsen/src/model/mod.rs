//! The data that all parts share: scenarios, fault plans, histories and the record of injected faults.

pub(crate) mod contract;
pub(crate) mod features;
pub(crate) mod history;
pub(crate) mod origin;
pub(crate) mod plan;
pub(crate) mod spec;
pub(crate) mod text;
pub(crate) mod window;
