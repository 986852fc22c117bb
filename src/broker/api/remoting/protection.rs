//! Evaluates the protection column of the request table, for requests that access control has not vouched for.

use std::net::IpAddr;

use quorate_protocol::remoting::{Command, Connection};
use quorate_requests::{Protection, Row};

use crate::cluster::forward;
use crate::context::Context;

/// Returns whether the sender's address can matter for a request.
pub(super) fn applies(context: &Context, row: &Row) -> bool {
    row.protection != Protection::Open && !context.access.is_enforced()
}

/// Returns an address on the path of a request that is not trusted.
pub(super) async fn stranger(
    context: &Context,
    connection: &Connection,
    request: &Command,
) -> Option<IpAddr> {
    let mut path = connection.path_of(request, &context.config().trusted_proxy_networks());
    path.extend(forward::client_of(request).map(|client| client.ip()));
    // The client first, because the remedy is to list its address.
    for address in path.into_iter().rev() {
        if !context.trusts(address).await {
            return Some(address);
        }
    }
    None
}
