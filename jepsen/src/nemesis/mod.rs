//! Injects the faults of a plan, and verifies that each took effect.
//!
//! `schedule` decides when a fault starts, and `injector` calls its implementation in `faults`.

mod context;
mod faults;
mod injector;
mod journal;
mod reservations;
mod schedule;
mod votes;

pub(crate) use schedule::Nemesis;
pub(crate) use votes::describe;
