//! Converts the records of a run into its plot.

use std::time::Duration;

use quorate_base::timeline::{self, Band, Outcome, Plot};

use crate::checker::routes::Sample;
use crate::model::history::Kind;
use crate::model::window::Window;

/// The data of the plot.
pub(crate) struct Timeline {
    pub(crate) title: String,
    pub(crate) length: Duration,
    pub(crate) nodes: usize,
    pub(crate) windows: Vec<Window>,
    /// The completion time, latency and outcome of each send, in seconds.
    pub(crate) sends: Vec<(f64, f64, Kind)>,
    pub(crate) samples: Vec<Sample>,
}

impl Timeline {
    pub(super) fn to_svg(&self) -> String {
        let band = |window: &Window| Band {
            name: window.fault.kind.name(),
            kind: window.fault.kind as usize,
            start: window.start,
            stop: window.stop,
            took_effect: window.ineffective.is_none(),
        };
        let outcome = |kind: &Kind| match kind {
            Kind::Ok => Outcome::Acknowledged,
            Kind::Fail => Outcome::Failed,
            _ => Outcome::Unknown,
        };
        let mut newest = 0;
        let sample = |&Sample { node, time, leads, term, committed, applied, .. }: &Sample| {
            newest = committed.max(newest);
            timeline::Sample { node, time, leads, term, lag: newest.saturating_sub(applied) }
        };
        let plot = Plot {
            title: self.title.clone(),
            length: self.length,
            nodes: (0..self.nodes).map(|node| format!("n{node}")).collect(),
            windows: self.windows.iter().map(band).collect(),
            sends: self.sends.iter().map(|(at, took, kind)| (*at, *took, outcome(kind))).collect(),
            weight: 1,
            samples: self.samples.iter().map(sample).collect(),
        };
        plot.to_svg()
    }
}
