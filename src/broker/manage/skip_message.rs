//! Moves a consumer group past the message that blocks one of its queues.

use std::collections::BTreeSet;
use std::sync::Arc;

use quorate_base::model::{Group, QueueOffset, Topic};
use quorate_metadata::trail::TrailFilter;
use quorate_protocol::remoting::header::SkipMessageRequestHeader;
use tracing::info;

use super::admin::Admin;
use super::lag_causes::head;
use super::message_history::{decode, id_of};
use super::offset_reset;
use crate::caller::Caller;
use crate::clients::selectors::Selector;
use crate::clients::subscriptions;
use crate::consume::offsets::queue_id;
use crate::consume::pop::{Key, retry_topics, subscribed_topic};
use crate::consume::wanted::{self, Search};
use crate::context::blocking;
use crate::deferred::redelivery::instead_of_retry;
use crate::error::Error;

/// Commits the dead letter and the new offset in one entry, so a repeated request finds the group past the message.
pub(crate) async fn skip(
    admin: Arc<Admin>,
    caller: Caller,
    header: SkipMessageRequestHeader,
) -> Result<(), Error> {
    let (context, SkipMessageRequestHeader { group, topic, offset, dead_letter, .. }) =
        (&admin.context, &header);
    let (permit, id, offset) =
        (context.replication.permit()?, queue_id(header.queue_id)?, QueueOffset(*offset));
    context.topic(topic)?;
    context.known_group(group).ok_or_else(|| Error::GroupNotExist(group.clone()))?;
    offset_reset::check_reaches(context, group, topic)?;
    let key = Key { topic: topic.clone(), group: group.clone(), queue_id: id };
    let locked = admin.pop.lock_for_skip(&key, &subscribed_topic(topic, group)).await?;
    let bytes = context.retained_record(topic, id, offset).await?;
    check_first(&admin, &key, offset).await?;
    let bytes = bytes.ok_or_else(|| {
        Error::IllegalOperation(format!("queue {id} of topic {topic} has no message at offset {offset}"))
    })?;
    let record = decode(&bytes)?;
    let origin = retry_topics::origin(&record, group);
    let letter = match dead_letter {
        true => Some(instead_of_retry(context, &record, (group, &origin), 0).await?.using_retry_reserve()),
        false => None,
    };
    info!(%group, %topic, queue_id = %id, %offset, msg_id = id_of(&record), dead_letter, caller = %caller.address, "skipping a message");
    let was_popped = admin.pop.skip_message((locked, permit), offset, letter).await?;
    if *dead_letter {
        admin.stats.dead(group, &origin);
    }
    admin.watches.forget(group);
    if !was_popped {
        offset_reset::announce_skip(&admin, permit, &key, offset.plus(1)).await;
    }
    Ok(())
}

/// Fails unless a message is the first that the group wants and has not consumed.
async fn check_first(admin: &Arc<Admin>, key: &Key, offset: QueueOffset) -> Result<(), Error> {
    let (owner, Key { topic, group, queue_id: id }) = (Arc::clone(admin), key.clone());
    blocking(move || {
        let head = head(&owner, &group, &topic, id);
        let first =
            match wanted::first(&owner.context, (&topic, id), head, &filters(&owner, (&group, &topic))) {
                Search::Found(first) => first,
                Search::Incomplete => head,
                Search::Absent => owner.context.bounds(&topic, id).1,
            };
        let place = format!("group {group} is at offset {first} in queue {id} of topic {topic}");
        match offset {
            _ if offset == first => Ok(()),
            _ if (head..first).contains(&offset) => Err(Error::IllegalOperation(format!(
                "{place}, and its filter excludes the message at {offset}; nothing was changed"
            ))),
            _ => {
                Err(Error::IllegalOperation(format!("{place}, not at {offset}; its offset was not changed")))
            }
        }
    })
    .await
}

/// Returns the filters of a group's members, or else those with which it last read a topic.
fn filters(admin: &Admin, (group, topic): (&Group, &Topic)) -> BTreeSet<Selector> {
    let current = subscriptions::selectors(&admin.clients, group, topic, None);
    if !current.is_empty() {
        return current;
    }
    let selector = |filter: &TrailFilter| match filter {
        TrailFilter::Tags(tags) => Selector::new(None, Some(tags)),
        TrailFilter::Sql(sql) => Selector::new(Some("SQL92"), Some(sql)),
        TrailFilter::All | TrailFilter::Unrecorded => Selector::new(None, None),
    };
    admin.context.metadata.offsets().trail(group, topic).filters_in_use().map(selector).collect()
}
