//! Decides whether a request runs, and for whom. The later stages use the result instead of deriving it again.

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use quorate_auth::audit::{PendingChange, Subject};
use quorate_base::model::{Group, Topic};
use quorate_protocol::remoting::{Answer, Body, Command, Connection};
use quorate_requests::{Kind, Protection, Served};

use super::access;
use super::refusal::{delayed, refused, rejected};
use super::request::Admitted;
use crate::cluster::forward;
use crate::context::rights::Rights;
use crate::context::{Context, reads};
use crate::error::Error;
use crate::state::Broker;

/// What still applies to an admitted request while it runs. The boxed parts are large, and most requests lack them.
pub(super) struct Conditions {
    served: Served,
    /// Its entry in the audit log.
    change: Option<Box<PendingChange>>,
    /// What a held request depends on.
    rights: Option<Box<Rights>>,
    /// The client whose budget its reads count in.
    reader: Option<SocketAddr>,
}

/// An error is the response to a request that is not executed. `stranger` is an address on its path that protected mode does not trust.
pub(super) fn admit(
    broker: &Broker,
    connection: &Connection,
    served: Served,
    mut command: Command,
    stranger: Option<IpAddr>,
) -> Result<(Admitted, Conditions), Box<Answer>> {
    if let Some(response) = broker.forward.misdirected(&command) {
        // The sender of a one-way request has no other reason to connect again.
        if command.is_oneway() {
            connection.close_because("it forwarded a one-way request for another broker");
        }
        return Err(Box::new(Answer::Now(response)));
    }
    let context = &broker.context;
    let checked = access::check(context, connection, served, &mut command);
    // After the signature is verified. The request may be passed on.
    command.ext_fields.remove(forward::TARGET);
    let mut request = Admitted::new(connection, served, command);
    let reject =
        |request: &Admitted, error| delayed(Answer::Now(rejected(broker, request, error)), request.misread());
    if let Err(denied) = checked {
        return Err(Box::new(reject(&request, context.denial(&denied))));
    }
    // In audit-only mode, a verified user needs no trusted address.
    if let Some(stranger) =
        stranger.filter(|_| !context.access.is_enabled() || access::user(&request.command).is_none())
    {
        request.caller.stranger = Some(stranger);
        if served.row.protection == Protection::Protected
            && let Err(error) = request.caller.check_trusted(served.code)
        {
            context.audit.reject(served.code.name(), request.caller.address, &error.to_string());
            return Err(Box::new(reject(&request, error)));
        }
        // The leader would see only the client that a PROXY header claims.
        request.command.relay_for(stranger);
    }
    let change = access::audit(context, connection, served, &request.caller, &request.command);
    if (request.is_forwarded() || context.access.is_enabled())
        && let Err(exceeded) = connection.charge_to(request.caller.holder, request.is_forwarded())
    {
        return Err(Box::new(access::audited(reject(&request, Error::busy(exceeded)), change)));
    }
    let mut rights = None;
    if served.row.is_long_poll() {
        // No handler reads them, and even an empty body can keep the connection's read buffer alive.
        (request.command.body, request.command.remark) = (Body::Empty, None);
        rights = rights_of(context, connection, &request).map(Box::new);
    }
    // A send reads nothing while it waits for its commit.
    let reader = (served.row.kind != Kind::Send).then_some(request.caller.address);
    Ok((request, Conditions { served, change, rights, reader }))
}

fn rights_of(context: &Context, connection: &Connection, request: &Admitted) -> Option<Rights> {
    let (code, fields) = (request.served.code, &request.command.ext_fields);
    context.access.is_enforced().then(|| Rights {
        signer: connection.signer(),
        subject: Subject { request: code, user: None, source: request.caller.address },
        topic: Topic::new(fields.get("topic").unwrap_or_default()),
        group: Group::new(fields.get("consumerGroup").unwrap_or_default()),
        skips_authentication: context.access.skips_authentication(code.number()),
        skips_authorization: context.access.skips_authorization(code.number()),
    })
}

impl Conditions {
    pub(super) fn apply(self, broker: &Arc<Broker>, answer: Answer) -> Answer {
        let Self { served, change, rights, reader } = self;
        if change.is_none() && rights.is_none() && reader.is_none() {
            return answer;
        }
        let answer = match (answer, reader) {
            (Answer::Later(answer), Some(client)) => Answer::later(reads::of_client(client, answer)),
            (answer, _) => answer,
        };
        let answer = match (answer, rights) {
            (Answer::Later(answer), Some(rights)) => {
                let broker = Arc::clone(broker);
                Answer::later(async move {
                    let answer = rights.guard(&broker.context, answer).await;
                    answer.unwrap_or_else(|error| refused(&broker, served, error))
                })
            }
            (answer, _) => answer,
        };
        access::audited(answer, change)
    }
}
