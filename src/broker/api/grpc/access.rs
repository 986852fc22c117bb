//! Applies the broker's access control to gRPC calls: signatures, white lists, the audit log and audit-only mode.

use quorate_auth::audit::{Stage, Subject};
use quorate_auth::{Denied, Principal, signature_age};
use quorate_grpc::{Metadata, Method, Peer, Status};

use crate::context::Context;
use crate::context::requester::Requester;

/// Verifies the signature of a call. It does not cover the request, so nothing is buffered for a client without credentials.
///
/// The signature's age counts at `arrived_ms`, so that a stream can outlast it.
pub(super) fn authenticate(
    context: &Context,
    peer: &Peer,
    method: Method,
    metadata: &Metadata,
    arrived_ms: i64,
) -> Result<Requester, Status> {
    let (access, source) = (&context.access, peer.address());
    if !access.is_enabled() {
        return Ok(Requester { principal: Principal::Anonymous, source });
    }
    let check_age = |principal: Principal| -> Result<Principal, Denied> {
        // An address in a white list of ACL 1.0 needs no signature.
        if principal.secret().is_some() {
            signature_age::check(
                metadata.signed_time(),
                arrived_ms,
                context.config().grpc_signature_max_age_ms,
            )?;
        }
        Ok(principal)
    };
    let verified = access.authenticate(metadata.access_key(), source.ip(), |key| metadata.verify(key));
    let principal = match verified.and_then(check_age) {
        Ok(principal) => principal,
        Err(_) if access.skips_authentication_of(method.name()) => Principal::Anonymous,
        Err(denied) => {
            let subject = Subject { request: method.request_code(), user: None, source };
            context
                .audit
                .deny(Stage::Authentication, subject, denied)
                .map_err(|denied| context.denial(&denied))?;
            Principal::Anonymous
        }
    };
    peer.connection().mark_authenticated();
    Ok(Requester { principal, source })
}

/// Logs a failed authorization, and returns it unless the broker is in audit-only mode.
pub(super) fn deny(
    context: &Context,
    requester: &Requester,
    method: Method,
    denied: Denied,
) -> Result<(), Status> {
    let subject = Subject {
        request: method.request_code(),
        user: requester.principal.name(),
        source: requester.source,
    };
    Ok(context.audit.deny(Stage::Authorization, subject, denied).map_err(|denied| context.denial(&denied))?)
}

/// Returns whether a call needs no authorization.
pub(super) fn is_exempt(context: &Context, requester: &Requester, method: Method) -> bool {
    let access = &context.access;
    // In audit-only mode, the failed authentication has been logged.
    let is_logged = access.is_audit_only()
        && matches!(requester.principal, Principal::Anonymous)
        && !access.skips_authentication_of(method.name());
    !access.is_enabled() || is_logged || access.skips_authorization_of(method.name())
}
