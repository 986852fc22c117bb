//! Ends held work when the rights that admitted it end.

use std::net::SocketAddr;
use std::sync::Arc;

use quorate_auth::audit::{Stage, Subject};
use quorate_auth::{Action, Denied, Principal, Resource, changes};
use quorate_base::model::{Group, Topic};
use quorate_protocol::remoting::signature::Signer;

use super::handles::Context;
use super::requester::Requester;
use crate::error::Error;

/// What a long poll or a renewal depends on: the credentials of its user, and Sub on its topic and group.
#[derive(Debug)]
pub(crate) struct Rights {
    pub(crate) signer: Arc<Signer>,
    /// Names the request in the audit log.
    pub(crate) subject: Subject<'static>,
    pub(crate) topic: Topic,
    pub(crate) group: Group,
    /// Whether the request is in `authenticationWhitelist`.
    pub(crate) skips_authentication: bool,
    /// Whether the request is in `authorizationWhitelist`.
    pub(crate) skips_authorization: bool,
}

impl Rights {
    /// Applies the current rules, and logs a denial.
    pub(crate) fn check(&self, context: &Context) -> Result<(), Error> {
        self.decide(context).map_err(|denied| context.denial(&denied))
    }

    fn decide(&self, context: &Context) -> Result<(), Denied> {
        let source = self.subject.source;
        let requester = match reauthenticate(context, &self.signer, source) {
            Ok(requester) => requester,
            Err(_) if self.skips_authentication => Requester { principal: Principal::Anonymous, source },
            Err(denied) => return context.audit.deny(Stage::Authentication, self.subject, denied),
        };
        if self.skips_authorization {
            return Ok(());
        }
        let (topic, group) = (self.topic.as_str(), self.group.as_str());
        let subject = Subject { user: requester.principal.name(), ..self.subject };
        requester
            .authorize_topic(context, topic, Some(group), &[Action::Sub])
            .and_then(|()| requester.authorize(context, Resource::Group(group), &[Action::Sub]))
            .or_else(|denied| context.audit.deny(Stage::Authorization, subject, denied))
    }

    /// Runs `work` until it completes or the rights end. It never resumes after a change of the rules without a check.
    pub(crate) async fn guard<F: Future + Unpin>(
        &self,
        context: &Context,
        mut work: F,
    ) -> Result<F::Output, Error> {
        loop {
            let seen = changes::count();
            self.check(context)?;
            tokio::select! {
                biased;
                () = changes::after(seen) => {}
                output = &mut work => return Ok(output),
            }
        }
    }
}

/// Authenticates an earlier request by the current rules. Fails if its user is deleted, disabled or has a new password.
pub(crate) fn reauthenticate(
    context: &Context,
    signer: &Signer,
    source: SocketAddr,
) -> Result<Requester, Denied> {
    let is_unchanged = |secret: &_| signer.secret.as_ref() == Some(secret);
    let principal = context.access.authenticate(signer.name.as_deref(), source.ip(), is_unchanged)?;
    Ok(Requester { principal, source })
}
