//! Reads and changes the quotas of a cluster, for `mqadmin` and the console.

use anyhow::{Result, anyhow};
use quorate_base::model::quota::{Quota, QuotaChange};
use quorate_client::request;
use quorate_protocol::remoting::ResponseCode;
use quorate_protocol::remoting::body::{BrokerData, Throttled};
use serde::Serialize;

use crate::client::{CALL_TIMEOUT, Session, accept, is_refused};

/// The quotas of one broker group, and whom its replicas have throttled.
#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct GroupQuotas {
    pub(crate) broker_name: String,
    pub(crate) quotas: Vec<Quota>,
    /// The sums over the replicas, the most recently throttled first.
    pub(crate) throttled: Vec<Throttled>,
}

/// Commits a change in the group of the broker at `address`. Returns the broker's warning, if it has one.
pub(super) async fn change(session: &Session, address: &str, change: &QuotaChange) -> Result<Option<String>> {
    let request = request::update_quota(change);
    session.ask(address, request).await.map_err(explain)
}

/// Queries every replica, because each throttles its own readers. Fails only if none responds.
pub(crate) async fn of_group(session: &Session, group: &BrokerData) -> Result<GroupQuotas> {
    // The master comes first. A Raft leader can be registered twice.
    let mut addresses = Vec::new();
    for address in group.broker_addrs.values() {
        if !addresses.contains(address) {
            addresses.push(address.clone());
        }
    }
    let responses = session.call_each(&addresses, &request::get_quotas(), CALL_TIMEOUT).await;
    let (mut quotas, mut throttled, mut failure) = (None, Vec::new(), None);
    for response in responses {
        match response.and_then(|response| accept(&response)) {
            Ok(list) => {
                quotas.get_or_insert(list.quotas);
                list.throttled.into_iter().for_each(|one| add(&mut throttled, one));
            }
            Err(error) => failure = failure.or(Some(explain(error))),
        }
    }
    let no_broker = || anyhow!("group {} has no registered broker", group.broker_name);
    let quotas = quotas.ok_or_else(|| failure.unwrap_or_else(no_broker))?;
    throttled.sort_by_key(|one| one.last_ago_ms);
    Ok(GroupQuotas { broker_name: group.broker_name.clone(), quotas, throttled })
}

fn add(all: &mut Vec<Throttled>, one: Throttled) {
    let is_same = |known: &&mut Throttled| {
        (known.kind, known.activity, &known.name) == (one.kind, one.activity, &one.name)
    };
    let Some(known) = all.iter_mut().find(is_same) else { return all.push(one) };
    known.delayed += one.delayed;
    known.rejected += one.rejected;
    known.dropped += one.dropped;
    known.delay_ms += one.delay_ms;
    known.last_ago_ms = known.last_ago_ms.min(one.last_ago_ms);
}

fn explain(error: anyhow::Error) -> anyhow::Error {
    if is_refused(&error, ResponseCode::RequestCodeNotSupported) {
        return error.context("the broker has no quotas; upgrade it");
    }
    error
}
