//! The failures and warnings of an operation that continues when one server fails.

use std::fmt::Display;

use anyhow::Result;
use quorate_base::env::is_closed_pipe;
use quorate_client::Rejection;

#[derive(Debug, Default)]
pub struct Problems {
    errors: Vec<String>,
    first_rejection_code: Option<i32>,
    warnings: Vec<String>,
    is_closed_pipe: bool,
}

impl Problems {
    /// Records that a part of the work failed. A command continues, and finally exits with 1.
    pub(crate) fn problem(&mut self, problem: &anyhow::Error) {
        if is_closed_pipe(problem) {
            self.is_closed_pipe = true;
            return;
        }
        let text = format!("{problem:#}");
        if !self.errors.contains(&text) {
            self.errors.push(text);
        }
        let code = problem.downcast_ref::<Rejection>().map(|refused| refused.code);
        self.first_rejection_code = self.first_rejection_code.or(code);
    }

    /// Returns the value of a result, or records its error as a problem.
    pub(crate) fn or_problem<T>(&mut self, result: Result<T>) -> Option<T> {
        result.inspect_err(|error| self.problem(error)).ok()
    }

    /// Records a warning. It does not affect the exit code.
    pub(crate) fn notice(&mut self, notice: impl Display) {
        self.warnings.push(format!("warning: {notice}"));
    }

    /// Records a line for the operator that scripts must not find on standard output.
    pub(crate) fn note(&mut self, note: impl Display) {
        self.warnings.push(format!("note: {note}"));
    }

    /// Returns whether there was no problem so far.
    pub(crate) fn all_well(&self) -> bool {
        self.errors.is_empty()
    }

    pub(crate) fn errors(&self) -> &[String] {
        &self.errors
    }

    /// Returns the response code of the first problem that a server returned.
    pub(crate) fn first_rejection_code(&self) -> Option<i32> {
        self.first_rejection_code
    }

    /// Returns whether the reader of the program's output has exited, which is not a failure.
    pub(crate) fn is_closed_pipe(&self) -> bool {
        self.is_closed_pipe
    }

    /// Removes and returns the warnings, followed by the errors.
    pub(crate) fn take_complaints(&mut self) -> Vec<String> {
        let mut complaints = std::mem::take(&mut self.warnings);
        complaints.append(&mut self.errors);
        complaints
    }
}
