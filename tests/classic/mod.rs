//! Master-slave replication.

mod mixed;
mod promotion;
mod slaves;
mod sources;
