//! Registration at the name servers. Source: RocketMQ `BrokerController.registerBrokerAll`.
//!
//! A full registration carries all topics, so one is enough for a name server that has restarted. Name servers keep routes
//! only in memory. When the connection of a registration closes, the broker therefore registers again at once, whereas
//! Apache RocketMQ waits for `registerNameServerPeriod`.

mod call;
mod identity;
mod increment;
mod kv_config;
pub(crate) mod reachability;
mod request;
mod schedule;
mod task;

pub(crate) use request::address_under;
pub(crate) use task::run;
