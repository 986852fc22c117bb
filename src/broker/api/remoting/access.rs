//! Authenticates and authorizes a request before anything else looks at it.
//!
//! The replica that a client reaches verifies the signature, and replaces the credentials by the field `quorateUser`. A request
//! that it forwards is signed with the inner credentials, and the leader authorizes that user again by its own, newer rules.

use quorate_auth::audit::{PendingChange, Stage, Subject};
use quorate_auth::{Denied, Principal};
use quorate_protocol::remoting::header::idempotence::{RECONNECTING, REPLAY_MS, SEND_ID};
use quorate_protocol::remoting::signature::{self, CREDENTIAL_FIELDS};
use quorate_protocol::remoting::{Answer, Command, Connection, RELAYED_FOR, RequestCode};
use quorate_requests::permission::Need;
use quorate_requests::{Served, lookup};

use super::permission;
use crate::caller::Caller;
use crate::cluster::forward::{self, USER};
use crate::context::Context;
use crate::context::requester::{RecordPermission, Requester};

/// Checks a request against the conditions of its row.
pub(super) fn check(
    context: &Context,
    connection: &Connection,
    served: Served,
    request: &mut Command,
) -> Result<(), Denied> {
    if context.access.is_enabled() {
        return Check { context, connection, code: served.code, needs: served.row.needs }.run(request);
    }
    if forward::forwarded_in(request).is_none() {
        // A leader with access control would believe it.
        request.ext_fields.remove(USER);
    }
    Ok(())
}

/// Returns the entry for the audit log if a request is administrative. The replica that the client reached logs it.
pub(super) fn audit(
    context: &Context,
    connection: &Connection,
    served: Served,
    caller: &Caller,
    request: &Command,
) -> Option<Box<PendingChange>> {
    let is_logged = caller.forwarded_in.is_none()
        && served.row.needs.iter().any(|need| need.is_administrative())
        && (context.access.is_enabled() || !context.config().audit_log_path.as_os_str().is_empty());
    is_logged.then(|| {
        let Requester { principal, source } = requester(context, connection, caller, request);
        Box::new(
            context.audit.change(Subject { request: served.code, user: principal.name(), source }, request),
        )
    })
}

/// Logs an administrative request when its response is ready.
pub(super) fn audited(answer: Answer, change: Option<Box<PendingChange>>) -> Answer {
    match (answer, change) {
        (Answer::Now(response), Some(change)) => Answer::Now(change.finish(response)),
        (Answer::Later(response), Some(change)) => {
            Answer::later(async move { change.finish(response.await) })
        }
        (answer, _) => answer,
    }
}

/// Returns the user of an admitted request.
pub(super) fn user(request: &Command) -> Option<&str> {
    request.ext_fields.get(USER)
}

/// Names the user of a request that this broker has authenticated over another protocol and is about to forward.
pub(crate) fn on_behalf_of(request: Command, user: Option<&str>) -> Command {
    match user {
        Some(user) => request.with_field(USER, user),
        None => request,
    }
}

/// Returns who an admitted request runs for.
pub(super) fn requester(
    context: &Context,
    connection: &Connection,
    caller: &Caller,
    request: &Command,
) -> Requester {
    let source = caller.address;
    if context.access.is_enabled() {
        return Requester::verified(context, user(request), source);
    }
    // The signature of a forwarded request is the replica's, not the client's.
    let principal = authenticate(context, connection, request).ok().filter(|_| caller.forwarded_in.is_none());
    Requester { principal: principal.unwrap_or(Principal::Anonymous), source }
}

/// Returns the record permission of a user who is subject to authorization.
pub(crate) fn permission_of(requester: Requester, code: RequestCode) -> RecordPermission {
    let needs = lookup(code).map_or(&[][..], |served| served.row.needs);
    let actions =
        needs.iter().find_map(|need| if let Need::OnRecord(actions) = need { Some(*actions) } else { None });
    let subject = Subject { request: code, user: None, source: requester.source };
    RecordPermission::new(requester, subject, actions.unwrap_or_default())
}

fn authenticate(context: &Context, connection: &Connection, request: &Command) -> Result<Principal, Denied> {
    let verify = |secret: &_| signature::verify(request, secret);
    context.access.authenticate(signature::access_key(request), connection.peer().ip(), verify)
}

/// Fields that change how a request is routed, or for whom it runs. Those of a gateway grant nothing.
fn is_peer_field(key: &str) -> bool {
    key.starts_with("quorate") && ![SEND_ID, REPLAY_MS, RECONNECTING, RELAYED_FOR].contains(&key)
}

struct Check<'a> {
    context: &'a Context,
    connection: &'a Connection,
    code: RequestCode,
    needs: &'a [Need],
}

impl Check<'_> {
    /// In audit-only mode, logs the first denial and succeeds.
    fn run(&self, request: &mut Command) -> Result<(), Denied> {
        let Self { context, connection, code, .. } = *self;
        let sender = authenticate(context, connection, request);
        let is_peer = sender.as_ref().is_ok_and(Principal::is_internal);
        let peer_field = request.ext_fields.iter().map(|(key, _)| key).find(|key| is_peer_field(key));
        let has_peer_field = peer_field.is_some();
        let intrusion = if is_peer { None } else { self.only_for_peers(peer_field) };
        let client = forward::client_of(request).filter(|_| is_peer);
        let (identity, source) = match client {
            Some(client) => (context.access.authenticate(user(request), client.ip(), |_| true), client),
            None => (sender, connection.peer()),
        };
        if is_peer || identity.is_ok() {
            connection.mark_authenticated();
        }
        if client.is_none() {
            if has_peer_field {
                request.ext_fields.remove(USER);
            }
            // An address in a white list of ACL 1.0 passes under any name.
            let may_be_forged = matches!(identity, Ok(Principal::Whitelisted))
                && signature::access_key(request).is_some_and(|name| context.access.is_internal_user(name));
            if identity.is_ok() && !may_be_forged {
                request.ext_fields.duplicate_as(signature::ACCESS_KEY, USER);
            }
        }
        // Some requests are passed on to clients, who could replay a signature.
        request.ext_fields.retain(|key| !CREDENTIAL_FIELDS.contains(&key));
        connection.set_signer(user(request), identity.as_ref().ok().and_then(Principal::secret));
        if client.is_some() && context.access.is_audit_only() {
            // The forwarding replica has logged any denial.
            return Ok(());
        }

        let subject = |user| Subject { request: code, user, source };
        let principal = match identity {
            Ok(principal) => principal,
            Err(_) if intrusion.is_none() && self.is_listed_slave(source) => {
                connection.mark_authenticated();
                return Ok(());
            }
            Err(_) if context.access.skips_authentication(code.number()) => {
                connection.mark_authenticated();
                Principal::Anonymous
            }
            Err(denied) => return context.audit.deny(Stage::Authentication, subject(None), denied),
        };
        let requester = Requester { principal, source };
        let verdict = match intrusion {
            Some(denied) => Err(denied),
            None if requester.principal.is_internal()
                || context.access.skips_authorization(code.number()) =>
            {
                Ok(())
            }
            None => (self
                .needs
                .iter()
                .try_for_each(|need| permission::check(*need, context, &requester, request)))
            .or_else(|denied| if self.is_listed_slave(source) { Ok(()) } else { Err(denied) }),
        };
        verdict.or_else(|denied| {
            context.audit.deny(Stage::Authorization, subject(requester.principal.name()), denied)
        })
    }

    /// Returns the denial of a request that only another replica may send.
    fn only_for_peers(&self, peer_field: Option<&str>) -> Option<Denied> {
        let is_relayed = self.needs.iter().any(|need| matches!(need, Need::Peer));
        let what = peer_field.or(is_relayed.then(|| self.code.name()))?;
        Some(Denied::new(format_args!(
            "{what} is accepted only from brokers that sign with this broker's innerClientAuthenticationCredentials"
        )))
    }

    fn is_listed_slave(&self, source: std::net::SocketAddr) -> bool {
        self.needs.iter().any(|need| matches!(need, Need::UnlessListedSlave))
            && self.context.config().allowed_slave_networks().contains(source.ip())
    }
}
