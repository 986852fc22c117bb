//! The results of runs: their files, their HTML report and the summary in the manual.

mod edn;
mod html;
mod outcome;
pub(crate) mod results;
pub(crate) mod table;
mod timeline;

pub(crate) use outcome::{Outcome, Verdict};
pub(crate) use timeline::Timeline;
