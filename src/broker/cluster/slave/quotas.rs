//! Copies the master's quotas (30011).

use std::collections::BTreeSet;

use super::requests::{call, read, successful};
use super::tables;
use crate::broker::context::Context;
use crate::metadata::MetadataCommand;
use crate::model::quota::{Quota, QuotaChange};
use crate::remoting::body::QuotaList;
use crate::remoting::{Client, Command, RequestCode, ResponseCode};

/// Replaces this slave's quotas with the master's. It logs a failure once, and does not hold up the other metadata.
pub(super) async fn copy(context: &Context, client: &Client, address: &str, reported: &mut Option<String>) {
    let copied = fetch(client, address).await.and_then(|theirs| follow(context, theirs));
    if let Some(reason) = copied.as_ref().err().filter(|reason| reported.as_ref() != Some(reason)) {
        tracing::warn!(reason, "cannot copy the master's quotas; keeping the last copy");
    }
    *reported = copied.err();
}

async fn fetch(client: &Client, address: &str) -> Result<Vec<Quota>, String> {
    let code = RequestCode::GetQuotas;
    let response = call(client, address, Command::request(code)).await?;
    // Apache RocketMQ and older releases have no quotas.
    if response.response_code() == Some(ResponseCode::RequestCodeNotSupported) {
        return Ok(Vec::new());
    }
    read::<QuotaList>(address, code, &successful(address, code, response)?).map(|list| list.quotas)
}

fn follow(context: &Context, theirs: Vec<Quota>) -> Result<(), String> {
    let ours = context.metadata.quotas().view();
    let kept: BTreeSet<_> = theirs.iter().map(|quota| (quota.kind, quota.name.clone())).collect();
    let deleted =
        ours.all().into_iter().map(|quota| (quota.kind, quota.name)).filter(|key| !kept.contains(key));
    let changed = theirs.into_iter().filter(|quota| ours.get(quota.kind, &quota.name) != Some(&quota.rates));
    let changes = deleted
        .map(|(kind, name)| QuotaChange::deleting(kind, name))
        .chain(changed.map(QuotaChange::replacing));
    let commands: Vec<_> = changes.map(|change| MetadataCommand::ChangeQuota(Box::new(change))).collect();
    tables::change_all(context, &commands)
}
