//! The path of every remoting request: it is admitted, routed to the replica that serves it, and executed there.

use std::sync::Arc;

use quorate_protocol::remoting::{Answer, Command, Connection};
use quorate_requests::Served;

use super::admission::admit;
use super::route::route;
use super::{protection, relay};
use crate::state::Broker;

pub(super) async fn dispatch(
    broker: &Arc<Broker>,
    connection: &Connection,
    served: Served,
    command: Command,
) -> Answer {
    // Admission removes the client's signature, which the source of a migration needs.
    let signed = broker.context.is_migrating().then(|| Box::new(command.clone()));
    let stranger = match protection::applies(&broker.context, served.row) {
        true => Box::pin(protection::stranger(&broker.context, connection, &command)).await,
        false => None,
    };
    let (request, conditions) = match admit(broker, connection, served, command, stranger) {
        Ok(admitted) => admitted,
        Err(rejection) => return *rejection,
    };
    let answer = match signed {
        None => route(broker, connection, request).await,
        // Boxed because the future is large and rarely needed.
        Some(signed) => Box::pin(relay::serve(broker, connection, *signed, request)).await,
    };
    conditions.apply(broker, answer)
}
