//! Delays transient errors and denials for clients that would misread them, so that the client times out and retries instead.

use std::time::Duration;

use quorate_protocol::remoting::{Answer, Command, Language, RequestCode, ResponseCode, version};
use tokio::time::{Instant, sleep_until};

/// Delay for refusing a send-back: between the Go client's timeout of 3 s and the Java client's of 5 s.
pub(crate) const REFUSED_AFTER: Duration = Duration::from_millis(3_500);
/// Delay for refusing an offset query: longer than the Java client's timeout of 5 s.
const OFFSET_REFUSED_AFTER: Duration = Duration::from_millis(5_500);

/// Returns the delay if the client would misread a transient error. Other clients get the error at once, because Java clients
/// close the connection after a timeout.
pub(crate) fn refused_after(request: &Command) -> Option<Duration> {
    match (request.request_code()?, request.language) {
        // The Go client treats every response as success and would lose the message. It retries after a timeout.
        (RequestCode::ConsumerSendMsgBack, Language::Go) => Some(REFUSED_AFTER),
        (RequestCode::QueryConsumerOffset, Language::Go) => None,
        (RequestCode::QueryConsumerOffset, Language::Java) if request.version >= version::V5_0_0 => None,
        // Java clients before 5.0, and clients derived from them, treat every error as a new group and jump to the start or end of
        // the queue. They retry after a timeout.
        (RequestCode::QueryConsumerOffset, _) => Some(OFFSET_REFUSED_AFTER),
        _ => None,
    }
}

/// Delays a transient error or a denial until `after` from now.
pub(crate) fn refused_late(answer: Answer, after: Duration) -> Answer {
    use ResponseCode::{NoPermission, ServiceNotAvailable, SystemBusy};
    let until = Instant::now() + after;
    Answer::later(async move {
        let answer = match answer {
            Answer::Now(answer) => answer,
            Answer::Later(answer) => answer.await,
            Answer::Never => std::future::pending().await,
        };
        if matches!(answer.response_code(), Some(ServiceNotAvailable | SystemBusy | NoPermission)) {
            sleep_until(until).await;
        }
        answer
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn who_takes_any_answer_for_success_gets_none_that_says_to_send_again() {
        for (code, is_late) in [
            (ResponseCode::ServiceNotAvailable, true),
            (ResponseCode::SystemBusy, true),
            (ResponseCode::NoPermission, true),
            (ResponseCode::Success, false),
            // The message is gone: to send it back again would be for nothing, and for ever.
            (ResponseCode::SystemError, false),
        ] {
            let started = Instant::now();
            let answer = Answer::Now(Command::response(code));
            let Answer::Later(answer) = refused_late(answer, REFUSED_AFTER) else {
                panic!("{code:?} is answered at once")
            };
            assert_eq!(answer.await.code, code.number());
            let waited = started.elapsed();
            assert_eq!(waited > Duration::from_secs(3), is_late, "{code:?}");
            assert!(waited < Duration::from_secs(5), "Java's clients get an answer");
        }
    }

    #[test]
    fn only_who_needs_it_waits_for_a_refusal() {
        let waits = |code, language, version| {
            refused_after(&Command { language, version, ..Command::request(code) }).is_some()
        };
        let (v4, v5) = (version::V5_0_0 - 1, version::V5_0_0);
        let by_client = |code| {
            [(Language::Java, v4), (Language::Java, v5), (Language::Cpp, v4), (Language::Go, v4)]
                .map(|(language, version)| waits(code, language, version))
        };
        assert_eq!(by_client(RequestCode::ConsumerSendMsgBack), [false, false, false, true]);
        assert_eq!(by_client(RequestCode::QueryConsumerOffset), [true, false, true, false]);
        assert_eq!(by_client(RequestCode::SendMessageV2), [false; 4]);
    }

    #[tokio::test(start_paused = true)]
    async fn who_takes_any_error_for_a_new_group_gets_none_but_that_there_is_no_offset() {
        let after = OFFSET_REFUSED_AFTER;
        for (code, is_late) in [
            (ResponseCode::ServiceNotAvailable, true),
            (ResponseCode::SystemBusy, true),
            (ResponseCode::Success, false),
            (ResponseCode::QueryNotFound, false),
        ] {
            let started = Instant::now();
            let Answer::Later(answer) = refused_late(Answer::Now(Command::response(code)), after) else {
                panic!("{code:?} is answered at once")
            };
            assert_eq!(answer.await.code, code.number());
            assert_eq!(started.elapsed() > Duration::from_secs(5), is_late, "{code:?}");
        }
    }
}
