//! Traffic statistics by topic, group and queue.
//!
//! Counting takes only read locks and atomic additions. A task samples the counters every 10 s to compute rates.
//! Source of names, keys and periods: RocketMQ `BrokerStatsManager`, `StatsItem`, `StoreStatsService`, `BrokerStats`.

mod counter;
mod entries;
mod latency;
mod manager;
mod message_type;
mod position;
mod refusals;
#[cfg(test)]
mod tests;
mod views;

pub(crate) use manager::{Got, Put, SAMPLE_INTERVAL, Stats};
pub(crate) use message_type::MessageType;
pub(crate) use position::PullPosition;
pub(crate) use refusals::Refused;
pub(crate) use views::{Days, Summary};
