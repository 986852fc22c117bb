//! Master-slave replication.

pub(crate) mod mixed;
mod promotion;
mod slaves;
mod sources;
