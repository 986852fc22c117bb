//! The properties of each remoting request that a broker serves, for brokers, gateways and the relay of a migration.
//! Start at `table.rs`.

mod ignored;
mod misread;
pub mod permission;
mod pull;
mod row;
mod table;
#[cfg(test)]
mod tests;

use quorate_protocol::remoting::Command;

pub use self::ignored::ignored_until;
pub use self::misread::{MESSAGE_GONE, Misread};
pub use self::pull::resume_pull;
pub use self::row::{Effect, Kind, Protection, Relay, Row, ServedBy};
pub use self::table::{Served, ServedCode, lookup};

/// Returns `None` if brokers do not serve a request.
pub fn served(request: &Command) -> Option<Served> {
    lookup(request.request_code()?)
}
