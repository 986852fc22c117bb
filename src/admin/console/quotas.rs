//! The quotas of each broker group, who is throttled, and changes of quotas.

use std::collections::BTreeMap;

use quorate_base::model::quota::{Kind, Measure, QuotaChange, Rates, Setting};
use quorate_protocol::remoting::body::{BrokerData, Throttled};
use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::call::{Call, query_groups};
use super::change::Consent;
use super::error::{Error, Result};
use super::listing::{Listing, Row, SortKey};
use crate::ops::change::Change;
use crate::ops::quota;

/// A user, topic or consumer group that has a quota or was throttled in one broker group.
#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
struct QuotaRow {
    name: String,
    kind: Kind,
    broker_name: String,
    /// Empty if only a default or a cold-read threshold applies.
    rates: Rates,
    throttled: Vec<Throttled>,
}

impl Row for QuotaRow {
    const SORT_KEYS: &'static [SortKey<Self>] = &[("throttled", |row| {
        row.throttled.iter().map(|one| one.delayed + one.rejected + one.dropped).sum::<u64>() as f64
    })];

    fn name(&self) -> &str {
        &self.name
    }
}

pub(super) async fn list(call: &mut Call, listing: Listing) -> Result<Value> {
    let session = call.session();
    let of_group = async |group: &BrokerData| quota::of_group(&session, group).await;
    let responses = query_groups(&session.broker_groups(None).await?, of_group).await?;
    call.warnings.extend(responses.warnings);
    let mut rows = Vec::new();
    for (broker_name, group) in responses.by_group {
        let mut subjects: BTreeMap<_, (Rates, Vec<Throttled>)> = group
            .quotas
            .into_iter()
            .map(|quota| ((quota.kind, quota.name), (quota.rates, Vec::new())))
            .collect();
        for one in group.throttled {
            subjects.entry((one.kind, one.name.clone())).or_default().1.push(one);
        }
        for ((kind, name), (rates, throttled)) in subjects {
            rows.push(QuotaRow { name, kind, broker_name: broker_name.clone(), rates, throttled });
        }
    }
    listing.page(&rows)
}

/// Each rate is a number, `"unlimited"`, or `"default"` to remove it. An absent rate keeps its value.
#[derive(Debug, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub(super) struct Update {
    kind: Kind,
    name: String,
    send_rate: Option<Value>,
    send_byte_rate: Option<Value>,
    consume_rate: Option<Value>,
    consume_byte_rate: Option<Value>,
    cluster: Option<String>,
}

pub(super) async fn update(call: &mut Call, update: Update) -> Result<Value> {
    let values = [update.send_rate, update.send_byte_rate, update.consume_rate, update.consume_byte_rate];
    let mut change = QuotaChange { kind: update.kind, name: update.name, rates: BTreeMap::new() };
    for (measure, value) in Measure::ALL.into_iter().zip(values) {
        let Some(value) = value else { continue };
        let setting = value.as_str().map_or_else(|| value.to_string(), str::to_owned).parse::<Setting>();
        let invalid =
            |expected: &str| Error::bad_request(format!("{} is {value}; {expected}", measure.name()));
        change.rates.insert(measure, setting.map_err(invalid)?);
    }
    if change.rates.is_empty() {
        return Err(Error::bad_request("give at least one rate"));
    }
    call.change(update.cluster.as_deref(), Change::Quota(change), Consent::default()).await
}
