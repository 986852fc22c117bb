//! The releases of Apache RocketMQ that `migrate` supports, and the keys that each of them has.

use std::collections::{BTreeMap, HashMap};
use std::fmt;
use std::ops::RangeInclusive;
use std::sync::LazyLock;

/// A release of Apache RocketMQ as its three digits, such as 497.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Release(pub i32);

const SUPPORTED: RangeInclusive<Release> = Release(450)..=Release(559);

/// For each key, the releases that changed its default or removed it, oldest first.
type Defaults = HashMap<&'static str, Vec<(Release, Option<&'static str>)>>;

pub(super) static DEFAULTS: LazyLock<Defaults> = LazyLock::new(|| {
    let change = |text: &'static str| {
        let (release, value) =
            text.split_once('=').map_or((text, None), |(release, value)| (release, Some(value)));
        (Release(release.parse().expect("a test reads this file")), value)
    };
    let lines = include_str!("defaults.tsv").lines().filter(|line| !line.starts_with('#'));
    let rows = lines.filter_map(|line| line.split_once('\t'));
    rows.map(|(key, changes)| (key, changes.split('\t').map(change).collect())).collect()
});

impl Release {
    /// Converts the `version` of a frame. From 4.0.0 on, each release has two numbers.
    pub fn of_version(version: i32) -> Self {
        Self(400 + version.saturating_sub(212).div_euclid(2))
    }

    /// Returns `None` if this release does not have the key.
    pub fn default_of(self, key: &str) -> Option<&'static str> {
        DEFAULTS.get(key)?.iter().rfind(|(since, _)| *since <= self)?.1
    }

    pub(super) fn check(self) -> Result<(), String> {
        let remedy = match self {
            _ if SUPPORTED.contains(&self) => return Ok(()),
            _ if self < *SUPPORTED.start() => "upgrade it first",
            _ => "use a later release of Quorate",
        };
        Err(format!("the source runs Apache RocketMQ {self}, but migrate supports 4.5 to 5.5; {remedy}"))
    }

    /// Corrects a response to GET_BROKER_CONFIG, which repeats every key of the broker's file, even those of other releases.
    pub(super) fn correct(self, settings: &mut BTreeMap<String, String>) {
        settings.retain(|key, _| self.default_of(key).is_some() || !DEFAULTS.contains_key(key.as_str()));
        if let Some(bytes) = settings.remove("mapedFileSizeCommitLog") {
            settings.insert("mappedFileSizeCommitLog".into(), bytes);
        }
        // This release reports its identity only as far as its file has it, and not after an election.
        if self == Self(500) {
            settings.entry("brokerClusterName".into()).or_insert_with(|| "DefaultCluster".into());
            let is_master = settings.get("brokerRole").is_some_and(|role| role != "SLAVE");
            if is_master && settings.get("brokerId").is_none_or(|id| id == "-1") {
                settings.insert("brokerId".into(), "0".into());
            }
        }
    }
}

impl fmt::Display for Release {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.0 {
            ..400 => formatter.write_str("3"),
            digits => write!(formatter, "{}.{}.{}", digits / 100, digits / 10 % 10, digits % 10),
        }
    }
}
