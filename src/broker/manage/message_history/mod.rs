//! What became of a message, derived from its records in the log and from the state of its consumer groups.
//!
//! Every copy that the broker stores keeps the message's unique key, so the index finds them all (`records.rs`). `timeline.rs` turns
//! them into events, and `delivery.rs` into a state for each consumer group.

mod delivery;
pub(crate) mod key_places;
mod records;
mod timeline;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use quorate_base::message::key;
use quorate_base::model::{Group, Topic};
use quorate_protocol::remoting::body::{DeliveryState, MessageEventKind, MessageHistories, MessageHistory};
use quorate_protocol::remoting::header::GetMessageHistoryRequestHeader;

use self::records::{Found, Records};
pub(super) use self::records::{decode, id_of};
use super::admin::Admin;
use super::{lag, pull_positions};
use crate::consume::pop::PoppedOffsets;
use crate::context::blocking;
use crate::deferred::transaction::Status;
use crate::error::Error;

/// Returns the history of each message with a unique key or a key. `named` replaces the topic's consumer groups, unless it is empty.
pub(crate) async fn get(
    admin: Arc<Admin>,
    header: GetMessageHistoryRequestHeader,
    named: Vec<Group>,
    may_see: impl Fn(&Group) -> bool,
) -> Result<MessageHistories, Error> {
    admin.context.replication.permit()?;
    let topic = &header.topic;
    let all = if named.is_empty() { lag::groups_of_topic(&admin, topic).group_list } else { named };
    let all = BTreeSet::from_iter(all.into_iter().filter(|group| !group.is_built_in()));
    let groups = Vec::from_iter(all.iter().filter(|group| may_see(group)).cloned());
    pull_positions::refresh(&admin, groups.first().filter(|_| groups.len() == 1)).await;
    let mut messages = Vec::new();
    let (all_found, has_more) = records::find(&admin, &header, &groups).await?;
    for found in all_found {
        let mut history = observe(&admin, topic, &found, &groups).await?;
        if is_inferred(&history) {
            admin.context.replication.read_barrier().await?;
            history = confirmed(history, observe(&admin, topic, &found, &groups).await?);
        }
        if !history.events.is_empty() {
            messages.push(MessageHistory { hidden_groups: all.len() - groups.len(), ..history });
        }
    }
    Ok(MessageHistories { messages, has_more })
}

/// Returns whether a history rests on the absence of a record, which may have been appended during the observation.
fn is_inferred(history: &MessageHistory) -> bool {
    history.groups.iter().any(|row| row.state == DeliveryState::Consumed)
        || history.events.iter().any(|event| event.kind == MessageEventKind::RolledBack)
}

/// Returns the second observation, in which a message counts as consumed only if the first agrees.
fn confirmed(first: MessageHistory, mut second: MessageHistory) -> MessageHistory {
    let mut earlier = BTreeMap::from_iter(first.groups.into_iter().map(|row| (row.group.clone(), row)));
    second.groups.retain_mut(|row| {
        row.state != DeliveryState::Consumed || earlier.remove(&row.group).map(|known| *row = known).is_some()
    });
    second
}

async fn observe(
    admin: &Arc<Admin>,
    topic: &Topic,
    found: &Found,
    groups: &[Group],
) -> Result<MessageHistory, Error> {
    let (context, source, found) = (Arc::clone(&admin.context), topic.clone(), found.clone());
    let records = blocking(move || Records::of(&context, source, found)).await?;
    let transaction = match records.last_half()? {
        Some(half) => admin.transactions.status(&half).await?,
        None => Status::Ended(None),
    };
    let mut popped = BTreeMap::<Group, PoppedOffsets>::new();
    for group in groups {
        popped.insert(group.clone(), admin.pop.popped(group).await?);
    }
    let admin = Arc::clone(admin);
    blocking(move || {
        let context = &admin.context;
        let mut events = timeline::of_message(context, &records, transaction)?;
        let (pending, mut groups) = (timeline::pending(&events), Vec::new());
        for (group, popped) in &popped {
            let copies = records.copies(context, group)?;
            events.extend(timeline::of_copies(context, group, &copies)?);
            let view = delivery::View { admin: &admin, records: &records, group, popped };
            groups.extend(view.row(&copies, pending)?);
        }
        events.sort_by_key(|event| event.at_ms.unwrap_or(i64::MAX));
        let tag =
            records.own()?.first().and_then(|record| record.properties().get(key::TAGS)).map(str::to_owned);
        Ok(MessageHistory { msg_id: records.id, topic: None, tag, events, groups, hidden_groups: 0 })
    })
    .await
}
