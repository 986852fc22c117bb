//! The thresholds for reads of cold data. Source: RocketMQ `ColdDataCgCtrService`.

use std::collections::BTreeMap;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use quorate_base::env::lock;
use quorate_config::BrokerConfig;

use super::bucket::Limit;

/// In bytes per second.
#[derive(Debug, Default)]
pub(crate) struct ColdThresholds {
    is_enabled: AtomicBool,
    of_each_group: AtomicU64,
    of_all_groups: AtomicU64,
    /// The groups that have a threshold of their own.
    pub(crate) by_group: Mutex<BTreeMap<String, i64>>,
}

impl ColdThresholds {
    pub(crate) fn configure(&self, config: &BrokerConfig) {
        self.of_each_group.store(config.cg_cold_read_threshold, Ordering::Relaxed);
        self.of_all_groups.store(config.global_cold_read_threshold, Ordering::Relaxed);
        self.is_enabled.store(config.cold_data_flow_control_enable, Ordering::Release);
    }

    pub(super) fn is_enabled(&self) -> bool {
        self.is_enabled.load(Ordering::Acquire)
    }

    pub(super) fn of_group(&self, group: &str) -> Limit {
        let own = lock(&self.by_group).get(group).map(|bytes| u64::try_from(*bytes).unwrap_or(0));
        limit(own.unwrap_or_else(|| self.of_each_group.load(Ordering::Relaxed)))
    }

    pub(super) fn of_all_groups(&self) -> Limit {
        limit(self.of_all_groups.load(Ordering::Relaxed))
    }
}

fn limit(threshold: u64) -> Limit {
    Limit { messages: None, bytes: Some(threshold.max(1) as f64) }
}
