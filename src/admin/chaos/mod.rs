//! The faults of `quorate up --chaos`, and the report of what an application has seen.
//!
//! `up` follows a `schedule`, and injects the faults of processes itself. The other faults, and all observations, happen in its
//! embedded gateway (`traffic`). Both write to the `journal`. The `report` adds what `remains` on the brokers.

mod clients;
mod grpc;
mod journal;
mod remains;
mod remoting;
mod report;
mod schedule;
mod traffic;

pub(crate) use journal::Journal;
pub(crate) use report::Report;
pub(crate) use schedule::{Kind, Schedule, Step};
