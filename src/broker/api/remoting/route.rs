//! Routes an admitted request to the replica that serves it.

use std::sync::Arc;

use quorate_protocol::remoting::{Answer, Connection, RequestCode};
use quorate_requests::{Kind, ServedBy};
use tokio::time::Instant;

use super::at_leader::{at_leader, find_leader};
use super::refusal::{delayed, refused, rejected, within_lock_limit};
use super::request::{Admitted, body_text};
use super::{claimant, commits, handlers, requesters, stand_in};
use crate::consume::offsets::commits::retries::Retry;
use crate::context::reads;
use crate::manage::settings;
use crate::outcome::Outcome;
use crate::state::Broker;

pub(super) async fn route(broker: &Arc<Broker>, connection: &Connection, mut request: Admitted) -> Answer {
    let (context, served) = (&broker.context, request.served);
    if let Some(response) = stand_in::rejection(context, connection, served.row) {
        return Answer::Now(response);
    }
    if let Some(response) = commits::intercept(request.at(broker, connection)) {
        return Answer::Now(response);
    }
    observe_client(broker, connection, &mut request);
    let misread = request.misread();
    // Nobody waits for a one-way request, and an unlock has to arrive.
    let is_lock = served.row.kind == Kind::Lock && request.caller.awaits_response;
    // The boxed futures are large and rarely needed.
    let answer = match served.row.served_by {
        ServedBy::Leader(_) if context.is_in_group() => {
            match commits::replace_earlier(broker, &request.command) {
                Some(retry) => Box::pin(commit_at_leader(broker, connection, request, retry)).await,
                None if served.code == RequestCode::PeekMessage && !context.leads() => {
                    Box::pin(peek_at_leader(broker, connection, request)).await
                }
                None => at_leader(broker, connection, request).await,
            }
        }
        ServedBy::BySettings
            if context.is_in_group() && settings::is_group_wide(&body_text(&request.command)) =>
        {
            Box::pin(settings_at_leader(broker, connection, request)).await
        }
        _ => match handlers::execute(request.at(broker, connection)).await {
            Ok(Outcome::Ready(response)) => Answer::Now(response),
            Ok(Outcome::Pending(reply)) => {
                let broker = Arc::clone(broker);
                Answer::later(
                    async move { reply.await.unwrap_or_else(|error| refused(&broker, served, error)) },
                )
            }
            Err(error) => Answer::Now(rejected(broker, &request, error)),
        },
    };
    if is_lock { within_lock_limit(answer) } else { delayed(answer, misread) }
}

/// Records what only the replica that a client has reached can know about it.
fn observe_client(broker: &Broker, connection: &Connection, request: &mut Admitted) {
    let (clients, served) = (&broker.clients, request.served);
    if served.code == RequestCode::GetRaftStatus {
        clients.direct_producers.follows_leader(connection.id());
    }
    if request.is_forwarded() {
        return;
    }
    if matches!(served.code, RequestCode::SendMessage | RequestCode::SendMessageV2) {
        requesters::register(clients, connection, &request.command);
    }
    if served.row.is_produced() && connection.mark_sender() {
        clients.direct_producers.sends(connection.id());
    }
    if served.row.kind == Kind::Lock {
        claimant::mark(broker, connection, request);
    }
}

/// Commits an offset, and retries while the commit is stale only because this replica lags.
async fn commit_at_leader(
    broker: &Arc<Broker>,
    connection: &Connection,
    request: Admitted,
    retry: Retry,
) -> Answer {
    let arrived = Instant::now();
    let first = match at_leader(broker, connection, request.clone()).await {
        Answer::Later(first) => first,
        Answer::Now(stale) if commits::found(&stale).is_some() => Box::pin(std::future::ready(stale)),
        answer => return answer,
    };
    let (broker, connection) = (Arc::clone(broker), connection.clone());
    Answer::later(async move {
        let mut response = first.await;
        while let Some(current) = commits::found(&response)
            && retry.is_safe()
            && !connection.is_closed()
        {
            let again =
                Admitted { command: commits::with_found(request.command.clone(), current), ..request };
            response =
                Box::pin(find_leader(Arc::clone(&broker), connection.clone(), again, arrived, None)).await;
        }
        response
    })
}

/// Forwards a peek. Each one can return the same large messages, so the connection reads no further request while too many
/// responses are unwritten.
async fn peek_at_leader(broker: &Arc<Broker>, connection: &Connection, request: Admitted) -> Answer {
    let reserved = reads::reserve_forwarded(request.caller.address).await;
    match at_leader(broker, connection, request).await {
        Answer::Later(answer) => Answer::later(async move {
            let response = answer.await;
            let body = reserved(response.body.to_bytes());
            response.with_body(body)
        }),
        answer => answer,
    }
}

/// Updates replicated settings at the leader, and responds when this replica has applied them too.
async fn settings_at_leader(broker: &Arc<Broker>, connection: &Connection, mut request: Admitted) -> Answer {
    // Per-replica keys refer to the replica that the client has reached, whose values the leader does not know.
    if !request.is_forwarded()
        && let Some(text) =
            settings::without_unchanged_own_keys(&broker.context, &body_text(&request.command))
    {
        request.command = request.command.with_body(text);
    }
    let answer = match at_leader(broker, connection, request).await {
        Answer::Later(answer) => answer,
        now => return now,
    };
    let broker = Arc::clone(broker);
    Answer::later(async move {
        let answer = answer.await;
        if answer.code == 0 {
            settings::catch_up(&broker.context, &broker.settings).await;
        }
        answer
    })
}
