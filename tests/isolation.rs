//! What one user or connection cannot do to another on a shared cluster.

mod filters;
mod names;
mod offsets;
mod pending;
mod properties;
mod reads;
mod rights;
mod shares;
mod strangers;
