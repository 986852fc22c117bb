//! A problem that `health` or `doctor` found, with its remedy.

use std::fmt::Display;
use std::io;

use serde::Serialize;

use crate::admin::output::Output;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "lowercase")]
pub(in crate::admin) enum Severity {
    /// A risk that does not affect clients yet.
    Warning,
    /// Redundancy is reduced, or messages are at risk.
    Error,
    /// Clients cannot send.
    Critical,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub(in crate::admin) struct Finding {
    pub(in crate::admin) severity: Severity,
    /// The name of the check, for scripts.
    pub(in crate::admin) check: &'static str,
    /// The server, broker group or consumer group that has the problem.
    pub(in crate::admin) subject: String,
    pub(in crate::admin) problem: String,
    pub(in crate::admin) remedy: String,
}

impl Severity {
    pub(in crate::admin) fn finding(
        self,
        check: &'static str,
        subject: impl Display,
        problem: impl Into<String>,
        remedy: impl Into<String>,
    ) -> Finding {
        Finding {
            severity: self,
            check,
            subject: subject.to_string(),
            problem: problem.into(),
            remedy: remedy.into(),
        }
    }
}

impl Finding {
    pub(in crate::admin) fn print(&self, out: &mut Output<'_>) -> io::Result<()> {
        let Self { severity, check, subject, problem, remedy } = self;
        let severity = match severity {
            Severity::Warning => "WARNING",
            Severity::Error => "ERROR",
            Severity::Critical => "CRITICAL",
        };
        out.line(format_args!("{severity:<9} {check}: {subject}: {problem}"))?;
        out.line(format_args!("{:<9} Remedy: {remedy}", ""))
    }
}
