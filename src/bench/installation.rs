//! The size and the names of the installation that `populate` creates and `clients` uses.

use anyhow::{Result, ensure};
use clap::Args;
use quorate_base::model::{Group, Topic};

/// The queues of each topic.
pub(super) const QUEUES: u32 = 8;

/// The defaults are the reference installation.
#[derive(Debug, Clone, Args)]
pub(super) struct Installation {
    /// Multiply all numbers by this factor
    #[arg(long, value_name = "FACTOR", default_value_t = 1.0)]
    scale: f64,
    /// Number of topics, each with 8 queues: TOPIC-0, TOPIC-1 and so on
    #[arg(long, value_name = "N", default_value_t = 10_000)]
    pub(super) topics: u32,
    /// Number of consumer groups: TOPIC-group-0, TOPIC-group-1 and so on
    #[arg(long, value_name = "N", default_value_t = 10_000)]
    pub(super) groups: u32,
    #[arg(skip)]
    prefix: String,
}

impl Installation {
    /// Applies the scale, and the prefix of all names.
    pub(super) fn named(self, prefix: &str) -> Result<Self> {
        ensure!(
            self.scale > 0.0 && self.scale <= 100.0,
            "--scale {}: expected a factor above 0, up to 100",
            self.scale
        );
        let (topics, groups) = (self.scaled(self.topics).max(1), self.scaled(self.groups).max(1));
        Ok(Self { topics, groups, prefix: prefix.trim().to_owned(), ..self })
    }

    pub(super) fn scaled(&self, count: u32) -> u32 {
        (f64::from(count) * self.scale).round() as u32
    }

    /// The numbers wrap around, as do those of the groups.
    pub(super) fn topic(&self, number: u32) -> Topic {
        Topic::new(&format!("{}-{}", self.prefix, number % self.topics))
    }

    /// A group's consumers subscribe to the topic with the same number.
    pub(super) fn group(&self, number: u32) -> Group {
        Group::new(&format!("{}-group-{}", self.prefix, number % self.groups))
    }

    /// The group that pops the topic with this number.
    pub(super) fn pop_group(&self, number: u32) -> Group {
        Group::new(&format!("{}-pop-{}", self.prefix, number % self.topics))
    }
}
