//! Resolves the positions that clients name, and maps those that they received from the source of a migration.
//!
//! Both logs count from 0, so a number can name a record in each. The other fields of the request decide between the two.

use std::net::SocketAddr;
use std::sync::Arc;

use quorate_base::message::{OffsetMessageId, Record, key};
use quorate_base::model::{PhysicalOffset, QueueId, QueueOffset, Topic, system_topic};
use quorate_metadata::import::{ImportChange, ImportedRecords, Seal};
use quorate_metadata::{MetadataCommand, decode_commands};
use quorate_store::{ConsumeQueue, EntryKind, Store, decode_head};

use super::handles::Context;
use super::reads::blocking;
use crate::error::Error;

impl Context {
    /// Returns the position in this log of the record that a request names. `is_meant` checks a record against the request.
    pub(crate) async fn resolve_position(
        &self,
        position: PhysicalOffset,
        is_meant: impl Fn(&Record<'_>) -> bool,
    ) -> Result<PhysicalOffset, Error> {
        self.catch_up_to(position).await?;
        if self.seal_for(position).is_none() {
            return Ok(position);
        }
        // Boxed because the future is large and rarely needed.
        Box::pin(self.choose_position(position, is_meant)).await
    }

    async fn choose_position(
        &self,
        position: PhysicalOffset,
        is_meant: impl Fn(&Record<'_>) -> bool,
    ) -> Result<PhysicalOffset, Error> {
        let matches = |bytes: &[u8]| Record::decode(bytes).is_ok_and(|record| is_meant(&record));
        let own = self.message_at(position).await?;
        if own.as_deref().is_some_and(matches) {
            return Ok(position);
        }
        let Some(moved) = self.moved(position).await? else { return Ok(position) };
        let is_old = own.is_none() || self.message_at(moved).await?.as_deref().is_some_and(matches);
        Ok(if is_old { moved } else { position })
    }

    /// Like [`Self::resolve_position`], for an offset message ID, whose host decides. An ID of the source never names another message.
    pub(crate) async fn resolve_id(&self, id: OffsetMessageId) -> Result<PhysicalOffset, Error> {
        self.catch_up_to(id.offset).await?;
        let is_old = self.was_source(id.host);
        // Below feature level 5, no hosts were recorded.
        let may_be_old = is_old || self.migration().store_hosts.is_empty();
        let moved = if may_be_old { self.moved(id.offset).await? } else { None };
        if !is_old && moved.is_none() {
            return Ok(id.offset);
        }
        let own = self.message_at(id.offset).await?;
        let is_own =
            own.is_some_and(|bytes| Record::decode(&bytes).is_ok_and(|record| record.store_host == id.host));
        match moved {
            Some(moved) if is_own && is_old && moved != id.offset => Err(Error::System(format!(
                "{id} names two messages, because a replica has the address of the migration's source; query the unique key"
            ))),
            _ if is_own => Ok(id.offset),
            moved => moved
                .ok_or_else(|| Error::System(format!("can not find message by the offset, {}", id.offset))),
        }
    }

    /// Returns whether a broker of the migration's source has stored messages under this address.
    pub(crate) fn was_source(&self, host: SocketAddr) -> bool {
        let migration = self.migration();
        migration.store_hosts.contains(&host) || migration.source.parse() == Ok(host)
    }

    /// Returns the end of the import, if the local log can have the message that was at a position of the source.
    fn seal_for(&self, old: PhysicalOffset) -> Option<Seal> {
        let import = self.metadata.import();
        import.copied().filter(|copied| (copied.start..copied.end).contains(&old.0))?;
        import.seal().filter(|seal| seal.position > self.store().log().min().0)
    }

    async fn moved(&self, old: PhysicalOffset) -> Result<Option<PhysicalOffset>, Error> {
        let Some(seal) = self.seal_for(old) else { return Ok(None) };
        let store = Arc::clone(self.store());
        blocking(move || find(&store, seal.index, old.0)).await
    }

    /// Returns whether the record at a position was copied from the source of a migration.
    pub(crate) fn is_imported(&self, position: PhysicalOffset) -> bool {
        self.metadata.import().seal().is_some_and(|seal| position.0 < seal.position)
    }
}

/// Returns whether a record fits the message ID that a consumer sent with a position. That is its unique key, or else its offset
/// message ID.
pub(crate) fn fits_id(record: &Record<'_>, position: PhysicalOffset, id: &str) -> bool {
    match OffsetMessageId::parse(id).filter(|id| id.offset == position) {
        Some(id) => record.physical_offset != position || record.store_host == id.host,
        None => record.properties().get(key::UNIQ_KEY) == Some(id),
    }
}

/// Searches the entries below `end_index` for the message that was at `old` in the source. Blocks on the disk.
fn find(store: &Store, end_index: u64, old: u64) -> Result<Option<PhysicalOffset>, Error> {
    let topic = Topic::new(system_topic::RAFT_LOG);
    let Some(entries) = store.queues().get(&topic, QueueId(0)) else { return Ok(None) };
    let (mut low, mut high) = (entries.min_offset().0, end_index);
    while low < high {
        let middle = low + (high - low) / 2;
        let next = (middle..high).find_map(|index| imported_by(store, &entries, index).transpose());
        match next.transpose()? {
            Some((index, _, records)) if records.end <= old => low = index + 1,
            Some((_, mut position, records)) if records.first <= old => {
                let found =
                    records.distances.binary_search_by_key(&(old - records.first), |at| u64::from(*at));
                let Ok(number) = found else { return Ok(None) };
                for _ in 0..number {
                    let Some(record) = store.record_at(position)? else { return Ok(None) };
                    position = position.plus(record.len() as u64);
                }
                return Ok(Some(position));
            }
            _ => high = middle,
        }
    }
    Ok(None)
}

/// If an entry has imported messages, returns its index, the position of the first one, and their origin.
fn imported_by(
    store: &Store,
    entries: &ConsumeQueue,
    index: u64,
) -> Result<Option<(u64, PhysicalOffset, ImportedRecords)>, Error> {
    let Some(position) = store.record_start(entries, QueueId(0), QueueOffset(index))? else {
        return Ok(None);
    };
    let Some(bytes) = store.log().record(position) else { return Ok(None) };
    let head = decode_head(&bytes, position).map_err(|error| Error::System(error.to_string()))?;
    if head.kind != EntryKind::Data || head.count == 0 {
        return Ok(None);
    }
    for command in decode_commands(head.command).map_err(Error::System)? {
        if let MetadataCommand::Import(change) = command
            && let ImportChange::Records(records) = *change
        {
            return Ok(Some((index, position.plus(head.record_len as u64), records)));
        }
    }
    Ok(None)
}
