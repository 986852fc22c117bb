//! Stores the messages that `mqadmin restoreTopic` copies from a backup, each at most once.
//!
//! A request names the offset up to which the tool knows the queue. The response has the digests of the later messages, and the
//! batch is stored only if none of them is in it. A lost response, a failover or a second tool therefore duplicates nothing.

use std::collections::{BTreeMap, HashSet};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use quorate_base::filter::Filter;
use quorate_base::message::{Message, Properties, Record, key, records};
use quorate_base::model::shares::Holder;
use quorate_base::model::{PhysicalOffset, QueueId, QueueOffset, system_topic};
use quorate_metadata::MetadataCommand;
use quorate_protocol::remoting::header::{RestoreMessagesRequestHeader, RestoreMessagesResponseHeader};
use quorate_store::{Digest, Draft, ReadLimits, digest};
use tokio::sync::Mutex;
use tokio::time::Instant;

use super::records::{check_lengths, in_lite_topic};
use crate::context::queues::QueueRead;
use crate::context::{Context, ha};
use crate::error::Error;

const READ_LIMITS: ReadLimits = ReadLimits::same(800, 1 << 20);
/// One request stops reading the queue at either limit.
const SCAN_TIME_MAX: Duration = Duration::from_millis(500);
const DIGESTS_MAX: usize = 65_536;
/// The batches of this many queues can share a commit.
const LANES: usize = 32;

#[derive(Debug, Default)]
pub(crate) struct Restores {
    /// By queue ID: whether the last batch may still be in flight. It is held from the scan to the commit.
    is_unconfirmed: [Mutex<bool>; LANES],
}

impl Restores {
    pub(crate) async fn store(
        self: Arc<Self>,
        context: Arc<Context>,
        holder: Holder,
        header: RestoreMessagesRequestHeader,
        batch: Bytes,
    ) -> Result<(RestoreMessagesResponseHeader, Vec<Digest>), Error> {
        // Before the scan, so that the append fails if another leader has written since.
        let permit = context.replication.permit()?;
        context.check_accepts().await?;
        let (drafts, batch) = encode(&context, &header, &batch)?;
        let mut is_unconfirmed = self.is_unconfirmed[header.queue_id as usize % LANES].lock().await;
        if *is_unconfirmed {
            // This change has no effect, and is applied after that batch.
            context.change(MetadataCommand::PutSettings(BTreeMap::new())).await?;
            *is_unconfirmed = false;
        }
        let (mut response, found) = scan(&context, holder, &header).await?;
        response.complete &= !found.iter().any(|digest| batch.contains(digest));
        if response.complete && !drafts.is_empty() {
            let (mut pending, mut end) = (Vec::new(), PhysicalOffset(0));
            *is_unconfirmed = true;
            for draft in drafts {
                let size = (draft.count() as u64, draft.len() as u64);
                pending.push((size, context.replication.append(permit, draft).await?));
            }
            for ((count, bytes), pending) in pending {
                let appended = pending.committed().await?;
                (response.next_offset, end) =
                    (appended.queue_offset.0 + count, appended.position.plus(bytes));
            }
            *is_unconfirmed = false;
            // This only paces the tool. If a slave lacks the batch after a failover, another run copies it again.
            ha::copied(&context, &context.config(), end).await;
        }
        Ok((response, found))
    }
}

/// Returns the drafts in order. A message of a lite topic starts a new one, because only a first record can be in a light queue.
fn encode(
    context: &Context,
    header: &RestoreMessagesRequestHeader,
    batch: &[u8],
) -> Result<(Vec<Draft>, HashSet<Digest>), Error> {
    let RestoreMessagesRequestHeader { topic, queue_id, .. } = header;
    if system_topic::is_system(topic.as_str()) || topic.is_light() {
        return Err(Error::InvalidParameter(format!(
            "{topic} is a system topic or a light queue, which cannot be restored"
        )));
    }
    context.check_open(topic)?;
    let queues = context.topic(topic)?.read_queue_nums;
    if *queue_id >= queues {
        return Err(Error::InvalidParameter(format!(
            "{topic} has {queues} read queues, so it lacks queue {queue_id}"
        )));
    }
    let (mut drafts, mut digests) = (Vec::<Draft>::new(), HashSet::new());
    for record in records(batch) {
        let record = record.and_then(|record| record.check_body().map(|()| record));
        let record = record.map_err(|error| Error::MessageIllegal(error.to_string()))?;
        if !record.sys_flag.is_queued() {
            return Err(Error::MessageIllegal("an uncommitted message cannot be restored".into()));
        }
        let properties = Properties::new(record.properties).terminated();
        let name = properties.get(key::LITE_TOPIC);
        let dispatched =
            name.map(|name| in_lite_topic(context, topic, name, &properties)).transpose()?.flatten();
        let properties = dispatched.as_ref().unwrap_or(&properties);
        check_lengths(topic, properties.as_str())?;
        let message = Message {
            topic: topic.as_str(),
            queue_id: *queue_id,
            store_host: context.address,
            properties: properties.as_str(),
            ..record.to_message()
        };
        match drafts.last_mut() {
            _ if dispatched.is_some() => drafts.push(context.draft(&message)?),
            Some(draft) => draft.push(&message)?,
            None => drafts.push(Draft::new(&message)?),
        }
        digests.insert(digest(&record));
    }
    Ok((drafts, digests))
}

async fn scan(
    context: &Context,
    holder: Holder,
    header: &RestoreMessagesRequestHeader,
) -> Result<(RestoreMessagesResponseHeader, Vec<Digest>), Error> {
    let (topic, queue_id) = (&header.topic, QueueId(header.queue_id));
    let (min, max) = context.bounds(topic, queue_id);
    let (mut offset, mut found, began) = (QueueOffset(header.offset).max(min), Vec::new(), Instant::now());
    if offset > max {
        return Err(Error::InvalidParameter(format!(
            "queue {queue_id} of {topic} ends at offset {max}, before {offset}; it was deleted or restored meanwhile"
        )));
    }
    while offset < max && found.len() < DIGESTS_MAX && began.elapsed() < SCAN_TIME_MAX {
        let read = context
            .read(QueueRead { topic, queue_id, offset, limits: READ_LIMITS, filter: &Filter::All }, holder)
            .await?;
        if read.next <= offset {
            return Err(Error::Unavailable(format!(
                "cannot read queue {queue_id} of {topic} at offset {offset}"
            )));
        }
        found.extend(read.records.iter().filter_map(|bytes| Some(digest(&Record::decode(bytes).ok()?))));
        offset = read.next;
    }
    Ok((RestoreMessagesResponseHeader { next_offset: offset.0, complete: offset >= max }, found))
}
