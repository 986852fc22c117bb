//! Responds to a request that has failed, with the fields and at the time that its client needs.

use std::time::Duration;

use quorate_protocol::remoting::header::{ChangeInvisibleTimeResponseHeader, PopMessageResponseHeader};
use quorate_protocol::remoting::{Answer, Command, RequestCode};
use quorate_requests::{Kind, Misread, Served};
use tokio::time::{Instant, sleep_until, timeout_at};

use super::request::Admitted;
use super::{access, produce};
use crate::error::Error;
use crate::state::Broker;
use crate::stats::Refused;

/// Timeout for queue locks. After 1 s, clients close the connection on which their pulls are held.
const LOCK_LIMIT: Duration = Duration::from_millis(800);

pub(super) fn refused(broker: &Broker, served: Served, error: Error) -> Command {
    with_fields(broker, served, error.into())
}

/// Like [`refused`], and remembers the request of a producer or a consumer for the reports on lag.
pub(super) fn rejected(
    broker: &Broker,
    Admitted { served, caller, command }: &Admitted,
    error: Error,
) -> Command {
    // A console unregisters a client to test its credentials.
    if served.row.kind != Kind::Tool && served.code != RequestCode::UnregisterClient {
        let field = |name| command.ext_fields.get(name);
        let topic = field("topic").or_else(|| field("b").filter(|_| served.row.is_produced()));
        let (user, group) = (access::user(command), field("consumerGroup").or_else(|| field("group")));
        broker.stats.refusals.note(
            Refused { request: served.code.name(), user, group, topic, address: caller.address.ip() },
            &error,
        );
    }
    refused(broker, *served, error)
}

/// Adds the fields that clients read from every response, including errors. Java clients log each missing field.
pub(super) fn with_fields(broker: &Broker, served: Served, answer: Command) -> Command {
    match served.code {
        RequestCode::PopMessage => answer.with_header(&PopMessageResponseHeader::default()),
        RequestCode::ChangeMessageInvisibletime => {
            answer.with_header(&ChangeInvisibleTimeResponseHeader::default())
        }
        _ if served.row.is_produced() => produce::with_fields(&broker.context.config(), answer),
        _ => answer,
    }
}

/// Returns a retryable error if the leader or a majority takes longer than clients wait for a lock.
pub(super) fn within_lock_limit(answer: Answer) -> Answer {
    let Answer::Later(answer) = answer else { return answer };
    let until = Instant::now() + LOCK_LIMIT;
    Answer::later(async move {
        timeout_at(until, answer).await.unwrap_or_else(|_| {
            let limit_ms = LOCK_LIMIT.as_millis();
            Error::Unavailable(format!(
                "the Raft group did not confirm the request within {limit_ms} ms; retry"
            ))
            .into()
        })
    })
}

/// Holds back an error that its client would misread, so that the client times out and retries instead.
pub(super) fn delayed(answer: Answer, misread: Option<Misread>) -> Answer {
    let Some(misread) = misread else { return answer };
    let until = Instant::now() + misread.delay();
    Answer::later(async move {
        let answer = match answer {
            Answer::Now(answer) => answer,
            Answer::Later(answer) => answer.await,
            Answer::Never => std::future::pending().await,
        };
        if misread.misleads(&answer) {
            sleep_until(until).await;
        }
        answer
    })
}

#[cfg(test)]
mod tests {
    use quorate_protocol::remoting::ResponseCode;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn the_go_client_gets_no_error_before_its_timeout_unless_the_message_is_gone() {
        for (code, remark, is_late) in [
            (ResponseCode::ServiceNotAvailable, "", true),
            (ResponseCode::SystemBusy, "", true),
            (ResponseCode::NoPermission, "", true),
            (ResponseCode::SubscriptionGroupNotExist, "", true),
            (ResponseCode::SystemError, "Input/output error", true),
            (ResponseCode::SystemError, "look message by offset failed, 7", false),
            (ResponseCode::Success, "", false),
        ] {
            let started = Instant::now();
            let answer = Answer::Now(Command::response(code).with_remark(remark));
            let Answer::Later(answer) = delayed(answer, Some(Misread::Go)) else {
                panic!("{code:?} is answered at once")
            };
            assert_eq!(answer.await.code, code.number());
            let waited = started.elapsed();
            assert_eq!(waited > Duration::from_secs(3), is_late, "{code:?}");
            assert!(waited < Duration::from_secs(5), "Java's clients get an answer");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_lock_request_is_answered_before_the_client_disconnects() {
        let started = Instant::now();
        let Answer::Later(answer) = within_lock_limit(Answer::later(std::future::pending())) else {
            panic!("no answer can have come yet")
        };
        assert_eq!(answer.await.response_code(), Some(ResponseCode::ServiceNotAvailable));
        assert!(started.elapsed() < Duration::from_secs(1), "{:?}", started.elapsed());
    }

    #[tokio::test(start_paused = true)]
    async fn who_takes_any_error_for_a_new_group_gets_none_but_that_there_is_no_offset() {
        let after = Some(Misread::Java4);
        for (code, is_late) in [
            (ResponseCode::ServiceNotAvailable, true),
            (ResponseCode::SystemBusy, true),
            (ResponseCode::SystemError, true),
            (ResponseCode::Success, false),
            (ResponseCode::QueryNotFound, false),
        ] {
            let started = Instant::now();
            let Answer::Later(answer) = delayed(Answer::Now(Command::response(code)), after) else {
                panic!("{code:?} is answered at once")
            };
            assert_eq!(answer.await.code, code.number());
            assert_eq!(started.elapsed() > Duration::from_secs(5), is_late, "{code:?}");
        }
    }
}
