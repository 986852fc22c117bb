//! The time that each step of a cut takes, so that an operator can see what a long pause consists of.

use std::fmt;

use tokio::time::Instant;

/// The steps so far, each with its start.
#[derive(Debug, Default)]
pub(crate) struct Steps(Vec<(&'static str, Instant)>);

impl Steps {
    /// Ends the current step. `name` completes "while".
    pub(crate) fn begin(&mut self, name: &'static str) {
        self.0.push((name, Instant::now()));
    }

    pub(crate) fn current(&self) -> &'static str {
        self.0.last().map_or("starting", |(name, _)| name)
    }
}

impl fmt::Display for Steps {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let ends = self.0.iter().skip(1).map(|(_, start)| *start).chain([Instant::now()]);
        for (number, ((name, start), end)) in self.0.iter().zip(ends).enumerate() {
            write!(f, "{}{} ms {name}", if number == 0 { "" } else { ", " }, (end - *start).as_millis())?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_step_lasts_until_the_next_one_or_until_now() {
        let mut steps = Steps::default();
        for (name, ms) in [("fencing", 90), ("copying", 7)] {
            steps.begin(name);
            tokio::time::advance(Duration::from_millis(ms)).await;
        }
        assert_eq!((steps.current(), steps.to_string().as_str()), ("copying", "90 ms fencing, 7 ms copying"));
    }
}
