//! The rules, and the waits that turn into a violation when they time out.

use std::fmt;
use std::time::Duration;

use tokio::time::Instant;

use crate::harness::{PATIENCE, rounds};

/// README.md defines each rule.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Rule {
    History,
    Loss,
    Report,
    Progress,
}

#[derive(Debug)]
pub(super) struct Violation {
    pub(super) rule: Rule,
    /// Contains no values of one run, so that the summary can count equal causes.
    pub(super) cause: String,
    details: String,
}

pub(super) type Verdict<T = ()> = Result<T, Violation>;

impl Rule {
    pub(super) fn violated(self, cause: &str, details: &str) -> Violation {
        Violation { rule: self, cause: cause.into(), details: details.into() }
    }

    /// Starts a wait whose timeout violates this rule.
    pub(super) fn wait(self, cause: &str) -> Wait {
        Wait { rule: self, cause: cause.into(), start: Instant::now() }
    }
}

impl fmt::Display for Violation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?}: {}: {}", self.rule, self.cause, self.details)
    }
}

pub(super) struct Wait {
    rule: Rule,
    cause: String,
    start: Instant,
}

impl Wait {
    /// Pauses before the next request. `state` describes the last one.
    pub(super) fn pause(&self, state: &str) -> Verdict {
        self.sleep(
            (self.start.elapsed() / 5).clamp(Duration::from_millis(15), Duration::from_millis(400)),
            state,
        )
    }

    /// Pauses before the next `mqadmin` command, which costs much more CPU time than a request.
    pub(super) fn back_off(&self, state: &str) -> Verdict {
        self.sleep(
            (self.start.elapsed() / 2).clamp(Duration::from_millis(500), Duration::from_secs(5)),
            state,
        )
    }

    fn sleep(&self, pause: Duration, state: &str) -> Verdict {
        let default = PATIENCE.as_secs() as usize;
        if self.start.elapsed().as_secs() as usize >= rounds("QUORATE_OPERATOR_TIMEOUT", default, default) {
            return Err(self.rule.violated(&self.cause, state));
        }
        std::thread::sleep(pause);
        Ok(())
    }
}
