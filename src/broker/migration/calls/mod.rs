//! The connections of an online migration: to the brokers of the source, for relayed clients, and to the name servers.

pub(crate) mod links;
pub(crate) mod members;
pub(crate) mod routes;
pub(crate) mod source;
pub(crate) mod tables;

/// How many requests about single queues or groups the source gets at a time.
pub(crate) const CONCURRENT_REQUESTS: usize = 32;
