//! Brokers and name servers as services: administration, monitoring, limits and quotas.

mod broker_admin;
pub(crate) mod http;
mod limits;
mod namesrv;
mod network;
mod overload;
mod proxy_port;
pub(crate) mod quotas;
mod service;
mod settings;
mod silent_dns;
mod startup;
