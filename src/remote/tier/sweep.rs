//! Deletes the objects that no topic needs, and those of uploads that were never committed.
//!
//! Each sweep stores the manifest in the bucket, and deletes by the newest copy that is older than a delay. A backup can therefore
//! be restored with its tier during that delay. A committed manifest never needs an object again that it has dropped, so even a
//! deposed leader deletes nothing that is in use. Pins (`pins.rs`) keep further objects.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use anyhow::{Context as _, Result, bail};
use quorate_metadata::history::{HistoryTable, Run};

use super::directory::delete_temporary_files;
use super::error::Error;
use super::format::{decode_document, encode_document};
use super::needs::Needs;
use super::pins::pin_key;
use super::segments::{DATA, MANIFESTS, Segment};
use super::state::Tier;
use crate::bucket::Object;

/// A write whose temporary file is unchanged for this long was interrupted. Otherwise it fails and is repeated.
const TEMPORARY_FILE_MS: i64 = 600_000;

impl Tier {
    /// Sweeps the group's own folder, and returns the number of deleted objects. `unique` names this sweep.
    pub async fn sweep(
        &self,
        folder: &str,
        table: &HistoryTable,
        delay: Duration,
        unique: u128,
    ) -> Result<usize> {
        self.objects
            .put(&format!("{folder}/{MANIFESTS}/{unique:032x}"), encode_document(&table.manifest())?)
            .await?;
        let (now_ms, mut keys) = self.old_manifests(folder, delay).await?;
        delete_temporary_files(&self.objects.location, folder, now_ms - TEMPORARY_FILE_MS).await?;
        let Some(newest) = keys.pop() else { return Ok(0) };
        let Some(old) = self.read_manifest(&newest).await? else {
            self.objects.delete(std::slice::from_ref(&newest)).await?;
            bail!("{newest} was missing or corrupt");
        };
        let (mut needs, mut pins) = (Needs::default(), BTreeSet::new());
        needs.add(&old, u64::MAX);
        self.add_pins(folder, now_ms, &mut needs, &mut pins).await?;
        let mut unused = self.unused(folder, &needs).await?;
        // Reading the indexes can take minutes.
        while !unused.is_empty() && self.add_pins(folder, now_ms, &mut needs, &mut pins).await? {
            unused = self.unused(folder, &needs).await?;
        }
        self.objects.delete(&unused).await?;
        self.objects.delete(&keys).await?;
        Ok(unused.len())
    }

    /// Returns the oldest manifest whose objects the sweep still keeps. An empty one stands for the start of the log.
    pub async fn oldest_kept(&self, folder: &str, delay: Duration) -> Result<HistoryTable> {
        let Some(key) = self.old_manifests(folder, delay).await?.1.pop() else {
            return Ok(HistoryTable::default());
        };
        Ok(self.read_manifest(&key).await?.unwrap_or_default())
    }

    /// Returns the bucket's time at the last sweep, and the keys of the copies that were older than the delay then, oldest first.
    async fn old_manifests(&self, folder: &str, delay: Duration) -> Result<(i64, Vec<String>)> {
        let manifests = format!("{folder}/{MANIFESTS}");
        let mut stored = self.objects.list(&manifests).await?;
        stored.sort_by_key(|object| object.modified_ms);
        let now_ms = stored.last().map_or(0, |newest| newest.modified_ms);
        stored.retain(|object| u128::from(now_ms.abs_diff(object.modified_ms)) >= delay.as_millis());
        Ok((now_ms, stored.iter().map(|object| format!("{manifests}/{}", object.name)).collect()))
    }

    async fn read_manifest(&self, key: &str) -> Result<Option<HistoryTable>> {
        Ok(self.objects.get(key, None).await?.and_then(|text| decode_document(&text)))
    }

    /// Adds the pins that are not `known`, and deletes expired ones. Returns whether it has added one.
    async fn add_pins(
        &self,
        folder: &str,
        now_ms: i64,
        needs: &mut Needs,
        known: &mut BTreeSet<String>,
    ) -> Result<bool> {
        let count = known.len();
        for object in self.list_pins(folder).await? {
            let name = &object.name;
            if known.contains(name) {
                continue;
            }
            let Some(pin) = self.read_pin(folder, name).await? else {
                bail!(
                    "the pin {name} is unreadable, so no object is deleted; delete it with mqadmin deleteTierPin"
                );
            };
            if pin.expires_ms(&object) <= now_ms {
                self.objects.delete(&[pin_key(folder, name)]).await?;
            } else {
                needs.add(&pin.manifest, pin.below);
                known.insert(object.name);
            }
        }
        Ok(known.len() > count)
    }

    /// Returns the keys of the objects that are not needed.
    async fn unused(&self, folder: &str, needs: &Needs) -> Result<Vec<String>> {
        let mut by_name: BTreeMap<String, Vec<String>> = BTreeMap::new();
        for Object { name, .. } in self.objects.list(&format!("{folder}/{DATA}")).await? {
            if let Some((name, extension)) = name.split_once('.') {
                by_name.entry(name.to_owned()).or_default().push(extension.to_owned());
            }
        }
        let mut unused = Vec::new();
        for (name, mut extensions) in by_name {
            let upload = Segment::parse_name(&name).filter(|(position, _)| !needs.is_whole(*position));
            let Some((position, (term, attempt))) = upload else { continue };
            if needs.includes(position, (term, attempt)) {
                let run = Run {
                    folder: folder.into(),
                    term,
                    attempt,
                    segment_bytes: 0,
                    from: position,
                    to: position,
                };
                // Not through the cache, because a sweep reads every index.
                let index = match self.download_index(Segment { run: &run, position }).await {
                    Err(Error::Damaged(_)) => continue,
                    index => index.context("cannot sweep the tier")?.0,
                };
                let packs = index.packs_of(needs.chunks(&index));
                extensions.retain(|extension| extension.parse().is_ok_and(|pack| !packs.contains(&pack)));
            }
            unused.extend(extensions.iter().map(|extension| format!("{folder}/{DATA}/{name}.{extension}")));
        }
        Ok(unused)
    }
}
