//! Which runs each command performs, and how a series of them resumes.

pub(crate) mod cover;
pub(crate) mod scenarios;
pub(crate) mod series;
