//! The parts of an online migration that need no Raft group: the check before it, and the way back after the group is lost.

pub(crate) mod check;
mod clients;
mod offsets;
pub(crate) mod report;
pub(crate) mod unfence;

use std::time::Duration;

use anyhow::Result;
use quorate_client::request;
use quorate_config::source::Reported;

use crate::client::{Session, accept};

/// Apache RocketMQ scans its timer wheel for some requests, and encodes whole tables for others.
const TIMEOUT: Duration = Duration::from_secs(30);
/// How many requests about single topics or groups a broker gets at a time.
const CONCURRENT_REQUESTS: usize = 16;

async fn reported(session: &Session, address: &str) -> Result<Reported> {
    let response = session.call(address, request::get_broker_config(), TIMEOUT).await?;
    Ok(Reported::new(&accept(&response)?.text, response.frame.version))
}

fn is_electable(broker: &Reported) -> bool {
    broker.is_on("enableControllerMode") || broker.is_on("enableDLegerCommitLog")
}
