//! Prepares the requests that a broker may hold.

use quorate_auth::audit::Subject;
use quorate_base::model::{Group, Topic};
use quorate_protocol::remoting::{Body, Command, Connection, RequestCode};

use crate::cluster::forward;
use crate::context::Context;
use crate::context::rights::Rights;

/// Frees the parts of an admitted long poll that no handler reads. Returns the rights that it depends on.
pub(super) fn prepare(
    context: &Context,
    connection: &Connection,
    code: RequestCode,
    request: &mut Command,
) -> Option<Rights> {
    use RequestCode::{LitePullMessage, Notification, PopMessage, PullMessage};
    if !matches!(code, PullMessage | LitePullMessage | PopMessage | Notification) {
        return None;
    }
    // Even an empty body can keep the connection's read buffer alive.
    (request.body, request.remark) = (Body::Empty, None);
    let field = |name| request.ext_fields.get(name).unwrap_or_default();
    context.access.is_enforced().then(|| Rights {
        signer: connection.signer(),
        subject: Subject {
            request: code,
            user: None,
            source: forward::client_of(request).unwrap_or_else(|| connection.peer()),
        },
        topic: Topic::new(field("topic")),
        group: Group::new(field("consumerGroup")),
        skips_authentication: context.access.skips_authentication(code.number()),
        skips_authorization: context.access.skips_authorization(code.number()),
    })
}
