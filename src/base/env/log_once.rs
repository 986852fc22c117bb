//! Keeps a lasting failure from flooding the log.

/// Logs a lasting failure once, when it begins.
#[derive(Debug, Default)]
pub struct LogOnce {
    is_failing: bool,
}

impl LogOnce {
    /// Like [`Result::ok`], but hands the first error since the last success to `log`.
    pub fn ok_or_log<T, E>(&mut self, result: Result<T, E>, log: impl FnOnce(&E)) -> Option<T> {
        let was_failing = std::mem::replace(&mut self.is_failing, result.is_err());
        if let Err(error) = &result
            && !was_failing
        {
            log(error);
        }
        result.ok()
    }
}
