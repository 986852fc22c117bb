//! The tools' client: connections, credentials, routes, and finding a group's replicas and leader.

mod leader;
mod problems;
mod replicas;
mod session;

pub(crate) use leader::{
    LEADER_PATIENCE, LEADER_PAUSE, LEADER_WAIT, RaftTarget, addresses_of, is_no_group, status_of, statuses_of,
};
pub(crate) use problems::Problems;
pub use replicas::master;
pub(crate) use replicas::{Replicas, only};
pub use session::{CALL_TIMEOUT, Session, preferred};
pub(crate) use session::{accept, is_denied, is_refused, list_or_none, require_up, route_of, some_names};
