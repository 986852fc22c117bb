//! The origin of a request, independent of its protocol.

use std::fmt::Display;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use quorate_base::model::Term;
use quorate_base::model::shares::Holder;
use quorate_protocol::net::protected_mode_error;

use crate::error::Error;

/// The client on whose behalf an operation runs.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Caller {
    /// The client's address, also if another replica forwarded the request.
    pub(crate) address: SocketAddr,
    /// Identifies the connection that delivered the request. Unique within the process.
    pub(crate) connection_id: u64,
    /// Who is charged for what the request makes the broker keep: the client's user, or else its connection.
    pub(crate) holder: Holder,
    /// The memory of the request's remoting header.
    pub(crate) header_bytes: usize,
    /// The term in which another replica forwarded the request.
    pub(crate) forwarded_in: Option<Term>,
    /// False if the client does not wait for the result.
    pub(crate) awaits_response: bool,
    /// For a send: how much longer the client or the forwarding replica waits, if that is known.
    pub(crate) time_left: Option<Duration>,
    /// For a request that is not open: the address because of which protected mode does not trust it.
    pub(crate) stranger: Option<IpAddr>,
}

impl Caller {
    /// Fails if protected mode forbids `what`.
    pub(crate) fn check_trusted(&self, what: impl Display) -> Result<(), Error> {
        self.stranger.map_or(Ok(()), |stranger| {
            Err(Error::NoPermission(protected_mode_error("broker", what, stranger)))
        })
    }
}
