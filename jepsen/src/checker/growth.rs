//! Finds leaks: a resource that keeps growing under a steady load.

use std::collections::BTreeMap;
use std::time::Duration;

use serde::Serialize;

use super::Findings;

/// A younger process is still filling its caches and its window of idempotent sends.
const LIFETIME_MIN: Duration = Duration::from_secs(280);

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Resource {
    /// Anonymous RSS.
    Memory,
    Threads,
    /// Descriptors of files that exist.
    Files,
    /// TCP connections that have received data within the idle timeout.
    Connections,
    /// Descriptors of other sockets, pipes and deleted files.
    OtherDescriptors,
    DeletedMappings,
    CommitLog,
    ConsumeQueues,
    Index,
    OtherFiles,
}

impl Resource {
    pub(crate) const ALL: [Self; 10] = [
        Self::Memory,
        Self::Threads,
        Self::Files,
        Self::Connections,
        Self::OtherDescriptors,
        Self::DeletedMappings,
        Self::CommitLog,
        Self::ConsumeQueues,
        Self::Index,
        Self::OtherFiles,
    ];

    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Memory => "memory-kib",
            Self::Threads => "threads",
            Self::Files => "open-files",
            Self::Connections => "connections",
            Self::OtherDescriptors => "other-descriptors",
            Self::DeletedMappings => "deleted-mappings",
            Self::CommitLog => "commitlog-kib",
            Self::ConsumeQueues => "consumequeue-kib",
            Self::Index => "index-kib",
            Self::OtherFiles => "other-files-kib",
        }
    }

    /// Returns the growth that is not yet a leak, or `None` if the resource may grow with the log.
    fn tolerance(self, log_is_bounded: bool) -> Option<u64> {
        match self {
            Self::Memory => Some(16 << 10),
            Self::Threads | Self::OtherDescriptors => Some(32),
            // Each leadership and each reset adds connections that last until their idle timeout.
            Self::Connections => Some(128),
            Self::DeletedMappings => Some(8),
            _ if !log_is_bounded => None,
            Self::Files => Some(32),
            Self::CommitLog => Some(8 << 10),
            Self::ConsumeQueues | Self::Index | Self::OtherFiles => Some(512),
        }
    }
}

#[derive(Debug, Clone)]
pub(crate) struct Sample {
    pub(crate) time: Duration,
    pub(crate) server: String,
    pub(crate) pid: u32,
    pub(crate) values: BTreeMap<Resource, u64>,
}

#[derive(Debug, Default, Serialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) struct Counts {
    /// The servers with a process that lived long enough to be checked.
    checked: Vec<String>,
    /// The highest value of each resource at any server.
    peaks: BTreeMap<&'static str, u64>,
}

/// Compares the minima of the last three quarters of each process's life. A fault causes peaks, but only a leak keeps raising
/// the minimum.
pub(crate) fn check(samples: &[Sample], log_is_bounded: bool, findings: &mut Findings) -> Counts {
    let mut counts = Counts::default();
    let mut lives: BTreeMap<_, Vec<_>> = BTreeMap::new();
    for sample in samples {
        lives.entry((&sample.server, sample.pid)).or_default().push(sample);
        for (resource, value) in &sample.values {
            let peak = counts.peaks.entry(resource.name()).or_default();
            *peak = (*peak).max(*value);
        }
    }
    lives.retain(|_, life| life[life.len() - 1].time - life[0].time >= LIFETIME_MIN);
    for ((server, pid), life) in lives {
        counts.checked.push(server.clone());
        for resource in Resource::ALL {
            let minimum = |quarter: usize| {
                let samples = &life[life.len() * quarter / 4..life.len() * (quarter + 1) / 4];
                samples.iter().filter_map(|sample| sample.values.get(&resource).copied()).min()
            };
            if let Some(tolerance) = resource.tolerance(log_is_bounded)
                && let [Some(second), Some(third), Some(fourth)] = [1, 2, 3].map(minimum)
                && second < third
                && third < fourth
                && fourth - second > tolerance
            {
                let name = resource.name();
                findings.add(
                    "grows",
                    format!("{server} (pid {pid}): {name} rose from {second} to {third} to {fourth}"),
                );
            }
        }
    }
    counts
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Checks ten minutes of a server that restarts every `lifetime` seconds.
    fn grows(resource: Resource, log_is_bounded: bool, lifetime: u64, value: fn(u64) -> u64) -> bool {
        let sample = |second| Sample {
            time: Duration::from_secs(second),
            server: "n0".to_owned(),
            pid: (second / lifetime) as u32,
            values: [(resource, value(second))].into(),
        };
        let mut findings = Findings::default();
        check(&Vec::from_iter((0..600).step_by(5).map(sample)), log_is_bounded, &mut findings);
        findings.0.contains_key("grows")
    }

    #[test]
    fn a_steady_rise_is_a_leak_but_a_warm_up_and_peaks_are_not() {
        let grows = |lifetime, value| grows(Resource::OtherDescriptors, false, lifetime, value);
        assert!(grows(600, |second| second / 5));
        assert!(grows(600, |second| second / 5 + second % 60 * 100));
        assert!(!grows(600, |second| second.min(200) * 10));
        assert!(!grows(600, |second| second % 60 * second));
        assert!(!grows(100, |second| second * 10));
    }

    #[test]
    fn connections_may_vary_more_than_silent_sockets() {
        let observed = |second| [125, 125, 166, 185][second as usize / 150];
        assert!(!grows(Resource::Connections, true, 600, observed));
        assert!(grows(Resource::OtherDescriptors, true, 600, observed));
        assert!(grows(Resource::Connections, true, 600, |second| second / 2));
    }

    #[test]
    fn files_may_grow_only_with_the_log() {
        assert!(grows(Resource::Index, true, 600, |second| second * 10));
        assert!(!grows(Resource::Index, false, 600, |second| second * 10));
    }
}
