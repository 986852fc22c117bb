//! RAFT_CLAIM_NAME and ANNOUNCE_CLAIM at a broker.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use quorate_base::env::lock;
use quorate_base::model::lineage::{Claim, Exclusion, Lineage, Purpose};
use quorate_client::{NameServers, request};
use quorate_metadata::MetadataCommand;
use quorate_protocol::remoting::body::{Claimant, ClaimedName};
use tracing::warn;

use super::survey::{NameOwners, claimant, servers_behind};
use crate::cluster::name_servers;
use crate::context::Context;
use crate::context::verdict::Verdict;
use crate::error::Error;

const TIMEOUT: Duration = Duration::from_secs(3);

/// Makes this group or master replace all others of its name.
pub(crate) async fn claim_name(context: Arc<Context>, dry_run: bool) -> Result<ClaimedName, Error> {
    context.replication.permit()?;
    let _deciding = context.ownership.deciding.lock().await;
    let mut claimed = match context.metadata.group_incarnation().filter(|_| context.is_in_group()) {
        Some(incarnation) => claim_for_group(&context, incarnation, dry_run).await?,
        None => check_no_other_master(&context).await?,
    };
    if !dry_run {
        claimed.failures = assign(&context).await;
        let incarnation = context.is_in_group().then(|| claimed.incarnation.clone());
        warn!(
            group = claimed.group,
            replaced = claimed.replaced.join(","),
            "an operator gave the brokerName to this broker"
        );
        context.ownership.verdict.send_replace(Some(Verdict { incarnation, exclusion: None }));
        context.ownership.wake.notify_one();
    }
    Ok(claimed)
}

/// Tells the name servers of the new owner, and returns the errors of those that keep the previous one.
async fn assign(context: &Context) -> Vec<String> {
    let mut addresses = Vec::new();
    for name in name_servers::addresses(&context.config()) {
        addresses.extend(servers_behind(context, &name).await);
    }
    let (client, request) =
        (context.outgoing.client(), context.introduce(request::assign_name(&claimant(context, None))));
    let results = NameServers::new(&client, addresses, TIMEOUT).all(&request).results().await;
    let errors = results.into_iter().filter_map(|result| result.and_then(|response| response.value()).err());
    errors
        .filter(|error| !matches!(error, quorate_client::Error::Unsupported(..)))
        .map(|error| error.to_string())
        .collect()
}

/// Nothing can make another running broker yield to a master.
async fn check_no_other_master(context: &Context) -> Result<ClaimedName, Error> {
    let (config, client) = (context.config(), context.outgoing.client());
    let members = name_servers::of(&client, &config).members(&config.broker_name).await.unwrap_or_default();
    match members.get(&0).filter(|master| **master != context.addresses.routed()) {
        Some(master) => Err(Error::IllegalOperation(format!(
            "{master} is registered under this brokerName; stop it first"
        ))),
        None => Ok(ClaimedName { group: config.broker_name.clone(), ..ClaimedName::default() }),
    }
}

async fn claim_for_group(
    context: &Context,
    incarnation: String,
    dry_run: bool,
) -> Result<ClaimedName, Error> {
    let survey = NameOwners::take(context, &context.outgoing.client(), Duration::MAX).await;
    let mut others = survey.successors;
    for rival in &survey.rivals {
        others.push(rival.claim.clone().ok_or_else(|| {
            Error::IllegalOperation(format!(
                "{} uses this brokerName and has no incarnation, so it would keep accepting sends; stop it first",
                rival.address
            ))
        })?);
    }
    if let Some(Exclusion::Replaced(by)) = context.exclusion() {
        others.push(Claim::plain(&by));
    }
    others
        .extend(survey.remembered.iter().filter_map(|owner| owner.incarnation.as_deref()).map(Claim::plain));
    others.retain(|other| other.incarnation != incarnation);
    let lineage = context.metadata.settings().lineage().superseding(&others, context.clock.now_ms());
    let claimed = ClaimedName {
        group: context.config().broker_name.clone(),
        incarnation,
        failures: Vec::new(),
        replaced: lineage.replaces.clone(),
        running: BTreeSet::from_iter(survey.rivals.into_iter().map(|rival| rival.address))
            .into_iter()
            .collect(),
    };
    if !dry_run {
        // Without a fence, the same command at the other group reverses this one.
        let replaced_stores =
            if lineage.purpose == Purpose::Replace { lineage.replaced_stores.clone() } else { Vec::new() };
        context
            .change(MetadataCommand::put_lineage(&Lineage {
                purpose: Purpose::Replace,
                replaced_stores,
                ..lineage
            }))
            .await?;
    }
    Ok(claimed)
}

/// Records the claim of a group that replaces this one.
pub(crate) fn record_claim(context: &Context, claimant: Claimant) {
    if claimant.broker_name == context.config().broker_name {
        *lock(&context.ownership.announced) = claimant.claim;
        context.ownership.wake.notify_one();
    }
}
