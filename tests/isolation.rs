//! What one user or connection cannot do to another on a shared cluster.

mod certificates;
mod filters;
mod names;
mod offsets;
mod pending;
mod properties;
mod protections;
mod reads;
mod replication_port;
mod rights;
mod shares;
mod strangers;
