//! Deletes the objects that no topic needs, and those of uploads that were never committed.
//!
//! Each sweep stores the manifest in the bucket, and deletes by the newest copy that is older than a delay. A backup can therefore
//! be restored with its tier during that delay. A committed manifest never needs an object again that it has dropped, so even a
//! deposed leader deletes nothing that is in use.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use anyhow::{Context as _, Result, bail};
use quorate_metadata::history::HistoryTable;

use super::error::Error;
use super::segments::{DATA, INDEX, Segment, Segments};
use super::state::Tier;
use crate::bucket::Object;

const MANIFESTS: &str = "manifests";

impl Tier {
    /// Sweeps the group's own folder, and returns the number of deleted objects. `unique` names this sweep.
    pub async fn sweep(
        &self,
        folder: &str,
        table: &HistoryTable,
        delay: Duration,
        unique: u128,
    ) -> Result<usize> {
        let manifests = format!("{folder}/{MANIFESTS}");
        let mut text = serde_json::to_vec(table)?;
        text.extend(format!("\n{:08x}", crc32fast::hash(&text)).bytes());
        self.objects.put(&format!("{manifests}/{unique:032x}"), text.into()).await?;

        let mut stored = self.objects.list(&manifests).await?;
        stored.sort_by_key(|object| object.modified_ms);
        // Only the bucket's clock is used.
        let now_ms = stored.last().map_or(0, |newest| newest.modified_ms);
        stored.retain(|object| u128::from(now_ms.abs_diff(object.modified_ms)) >= delay.as_millis());
        let mut keys: Vec<String> =
            stored.iter().map(|object| format!("{manifests}/{}", object.name)).collect();
        let Some(newest) = keys.pop() else { return Ok(0) };
        let Some(old) = self.objects.get(&newest, None).await?.and_then(|text| decode(&text)) else {
            self.objects.delete(std::slice::from_ref(&newest)).await?;
            bail!("{newest} was missing or corrupt");
        };
        let unused = self.unused(folder, &old).await?;
        self.objects.delete(&unused).await?;
        self.objects.delete(&keys).await?;
        Ok(unused.len())
    }

    /// Returns the keys of the objects that a manifest does not need, and that no later one can need.
    async fn unused(&self, folder: &str, table: &HistoryTable) -> Result<Vec<String>> {
        let mut by_name: BTreeMap<String, Vec<String>> = BTreeMap::new();
        for Object { name, .. } in self.objects.list(&format!("{folder}/{DATA}")).await? {
            if let Some((name, extension)) = name.split_once('.') {
                by_name.entry(name.to_owned()).or_default().push(extension.to_owned());
            }
        }
        let mut unused = Vec::new();
        for (name, mut extensions) in by_name {
            let position = name.split_once('-').and_then(|(position, _)| position.parse().ok());
            let Some(position) = position.filter(|position| *position < table.end) else { continue };
            let listed = Segments::containing(table, position);
            if let Some(segment) =
                listed.filter(|segment| segment.run.folder == folder && segment.name() == name)
            {
                let Some(packs) = self.needed_packs(table, segment).await? else { continue };
                extensions.retain(|extension| {
                    extension != INDEX && extension.parse().is_ok_and(|pack| !packs.contains(&pack))
                });
            }
            unused.extend(extensions.iter().map(|extension| format!("{folder}/{DATA}/{name}.{extension}")));
        }
        Ok(unused)
    }

    /// Returns `None` if the index is damaged. It bypasses the cache, because a sweep reads every index.
    async fn needed_packs(
        &self,
        table: &HistoryTable,
        segment: Segment<'_>,
    ) -> Result<Option<BTreeSet<u32>>> {
        let index = match self.download_index(segment).await {
            Err(Error::Damaged(_)) => return Ok(None),
            index => index.context("cannot sweep the tier")?.0,
        };
        let mut blocks: BTreeSet<u32> = index.needed(table).map(|chunk| chunk.block).collect();
        if !blocks.is_empty() {
            blocks.extend(index.locators.iter().map(|(_, block)| *block));
        }
        Ok(Some(blocks.into_iter().map(|block| index.blocks[block as usize].pack).collect()))
    }
}

/// Decodes a manifest, whose last line is its CRC.
fn decode(text: &[u8]) -> Option<HistoryTable> {
    let (json, crc) = std::str::from_utf8(text).ok()?.rsplit_once('\n')?;
    (u32::from_str_radix(crc, 16) == Ok(crc32fast::hash(json.as_bytes())))
        .then(|| serde_json::from_str(json).ok())?
}
