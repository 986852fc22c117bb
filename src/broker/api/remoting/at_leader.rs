//! Executes a leader-only request here if this replica leads, and forwards it otherwise.

use std::sync::Arc;

use quorate_protocol::remoting::header::idempotence::SEND_ID;
use quorate_protocol::remoting::{Answer, Command, Connection};
use quorate_requests::{Effect, Kind};
use tokio::time::{Instant, timeout_at};

use super::refusal::{rejected, with_fields};
use super::request::{Admitted, Request};
use super::{abandoned, commits, handlers};
use crate::api::lease::{Lease, run_at_leader};
use crate::caller::Caller;
use crate::cluster::forward::{self, Ticket};
use crate::error::Error;
use crate::outcome::Outcome;
use crate::state::Broker;

pub(super) async fn at_leader(
    broker: &Arc<Broker>,
    connection: &Connection,
    mut request: Admitted,
) -> Answer {
    let (arrived, served) = (Instant::now(), request.served);
    if let Some(wait) = abandoned::wait(broker, served.row).filter(|_| request.caller.awaits_response) {
        let (broker, connection) = (Arc::clone(broker), connection.clone());
        return Answer::later(async move {
            if timeout_at(arrived + wait, connection.closed()).await.is_ok() {
                return Error::Unavailable("the client has closed its connection".into()).into();
            }
            Box::pin(find_leader(broker, connection, request, arrived, None)).await
        });
    }
    request.command = commits::marked(broker, connection.id(), request.command);
    // Clients commit one-way and query at once. Requests that wait for a leader resume in no particular order.
    if let Some(commit) = commits::ahead_of(broker, &request.command) {
        let (broker, connection) = (Arc::clone(broker), connection.clone());
        return Answer::later(async move {
            commit.await;
            Box::pin(find_leader(broker, connection, request, arrived, None)).await
        });
    }
    let lease = Lease::to_execute(&broker.context, served.row);
    let ticket = (served.row.kind == Kind::Send).then(|| {
        let leads = lease.and_then(|_| broker.context.replication.permit().ok()).map(|permit| permit.term());
        broker.forward.order.ticket(forward::order_key(connection.id(), &request.command), leads, arrived)
    });
    if let Some(lease) = lease.filter(|_| ticket.as_ref().is_none_or(Ticket::is_in_flight)) {
        match handlers::execute(request.at(broker, connection)).await {
            Ok(Outcome::Ready(answer)) => return Answer::Now(finished(ticket.as_ref(), answer)),
            Ok(Outcome::Pending(reply)) => {
                let (broker, connection) = (Arc::clone(broker), connection.clone());
                return Answer::later(async move {
                    match reply.await {
                        Err(error) if error.is_not_leader() => {
                            // Boxed because the future is large and rarely needed.
                            Box::pin(find_leader(broker, connection, request, arrived, ticket)).await
                        }
                        Ok(answer) => finished(ticket.as_ref(), answer),
                        Err(error) => rejected(&broker, &request, error),
                    }
                });
            }
            Err(error) if lease.is_final(&error) => return Answer::Now(rejected(broker, &request, error)),
            Err(_) => {}
        }
    }
    forward::begun(find_leader(Arc::clone(broker), connection.clone(), request, arrived, ticket)).await
}

/// Holds a request until this replica or another leads, and executes it there.
pub(super) async fn find_leader(
    broker: Arc<Broker>,
    connection: Connection,
    Admitted { served, caller, command }: Admitted,
    arrived: Instant,
    ticket: Option<Ticket>,
) -> Command {
    let ticket = ticket.as_ref().inspect(|ticket| ticket.requeue());
    let _waiting = commits::wait_for_leader(&broker, &command);
    let (broker, connection) = (&broker, &connection);
    let here = |command: Arc<Command>| async move {
        let caller = Caller { time_left: forward::time_left(&command), ..caller };
        handlers::execute(Request { broker, connection, served, caller: &caller, command: &command }).await
    };
    // A gateway's send is stored only once, so it can keep its place even if the leader fails without a response.
    let is_replayable = ticket.is_some() && command.ext_fields.get(SEND_ID).is_some();
    let effect = if is_replayable { Effect::Replayable } else { served.row.effect() };
    let answer = match broker.forward.take(effect, &caller, command, arrived, &broker.context.config()) {
        Ok(waiting) => {
            run_at_leader(&broker.context, &broker.forward, served.row, waiting, ticket, here).await
        }
        Err(error) => Err(error),
    };
    answer.map(|answer| finished(ticket, answer)).unwrap_or_else(|error| {
        with_fields(broker, served, forward::refusal(caller.forwarded_in.is_some(), error))
    })
}

fn finished(ticket: Option<&Ticket>, answer: Command) -> Command {
    ticket.inspect(|ticket| ticket.finish(&answer));
    answer
}
