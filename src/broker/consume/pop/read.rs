//! Reads messages and offsets for POP requests.

use bytes::Bytes;
use quorate_base::filter::Filter;
use quorate_base::info;
use quorate_base::message::Record;
use quorate_base::model::shares::Holder;
use quorate_base::model::{QueueId, QueueOffset, Topic};
use quorate_store::{Read, ReadStatus};

use super::queue_locks::Key;
use super::state::Pop;
use crate::consume::numbers::signed;
use crate::consume::pull::read::limits;
use crate::context::queues::QueueRead;
use crate::error::Error;

impl Pop {
    pub(super) fn bounds(&self, topic: &Topic, queue_id: QueueId) -> (i64, i64) {
        let (min, max) = self.context.bounds(topic, queue_id);
        (signed(min.0), signed(max.0))
    }

    /// Returns the number of messages that remain for a group.
    pub(super) fn rest(&self, key: &Key) -> i64 {
        let offset = signed(self.offset(key).unwrap_or_default().0);
        let (min, max) = self.bounds(&key.topic, key.queue_id);
        (max - offset.max(min)).max(0)
    }

    pub(super) fn offset(&self, key: &Key) -> Option<QueueOffset> {
        self.context.metadata.offsets().get(&key.group, &key.topic, key.queue_id)
    }

    /// Reads from `offset`, corrected to the queue's range. Also returns the offset that was used.
    pub(super) async fn read(
        &self,
        key: &Key,
        offset: QueueOffset,
        count_max: usize,
        filter: &Filter,
        holder: Holder,
    ) -> Result<(QueueOffset, Read), Error> {
        let read = self.read_at(key, offset, count_max, filter, holder).await?;
        if !matches!(read.status, ReadStatus::OffsetTooSmall | ReadStatus::OffsetOverflowBadly) {
            return Ok((offset, read));
        }
        let Key { topic, group, queue_id } = key;
        info!(
            %topic,
            %group,
            %queue_id,
            from = %offset,
            to = %read.next,
            "consumer offset was outside the queue's range and was corrected"
        );
        let offset = read.next;
        Ok((offset, self.read_at(key, offset, count_max, filter, holder).await?))
    }

    pub(super) async fn read_at(
        &self,
        key: &Key,
        offset: QueueOffset,
        count_max: usize,
        filter: &Filter,
        holder: Holder,
    ) -> Result<Read, Error> {
        let limits = limits(&self.context, count_max);
        let wanted = QueueRead { topic: &key.topic, queue_id: key.queue_id, offset, limits, filter };
        let read = match self.context.read_at_once(wanted)? {
            Some(read) => read,
            None => self.context.read(wanted, holder).await?,
        };
        if key.topic.is_light() { self.in_light_queue(&key.topic, read) } else { Ok(read) }
    }
}

pub(super) fn offsets_of(read: &Read) -> Result<Vec<u64>, Error> {
    let offset = |bytes: &Bytes| match Record::decode(bytes) {
        Ok(record) => Ok(record.queue_offset.0),
        Err(error) => Err(Error::System(error.to_string())),
    };
    read.records.iter().map(offset).collect()
}
