//! A *pin* keeps objects from the sweep for a backup or for another incarnation.
//!
//! It is an object in each folder that it protects, because the group that sweeps the folder may not know its holder.

use std::collections::BTreeSet;

use anyhow::Result;
use quorate_metadata::history::HistoryTable;
use serde::{Deserialize, Serialize};

use super::format::{decode_document, encode_document};
use super::segments::PINS;
use super::state::Tier;
use crate::bucket::Object;

/// The lifetime of a pin, unless its holder chooses another one or renews it.
pub const PIN_HOURS: u32 = 720;

#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Pin {
    holder: String,
    /// From the time of the object, by the bucket's clock.
    hours: u32,
    pub(super) manifest: HistoryTable,
    /// The pin also keeps everything from the end of the manifest to this position.
    pub(super) below: u64,
}

#[derive(Debug)]
pub struct StoredPin {
    pub name: String,
    pub holder: String,
    /// `None` if the pin is corrupt.
    pub expires_ms: Option<i64>,
}

impl Pin {
    /// Returns a pin for every state from the manifest `oldest` to the one that ends at `below`.
    pub fn new(holder: String, hours: u32, oldest: &HistoryTable, below: u64) -> Self {
        Self { holder, hours, manifest: oldest.manifest(), below }
    }

    pub(super) fn expires_ms(&self, object: &Object) -> i64 {
        object.modified_ms.saturating_add(i64::from(self.hours) * 3_600_000)
    }
}

impl Tier {
    /// Returns the folders in which a manifest has objects.
    pub fn folders(table: &HistoryTable) -> BTreeSet<String> {
        table.runs().iter().map(|run| run.folder.clone()).collect()
    }

    /// Creates or renews a pin.
    pub async fn pin(&self, folders: &BTreeSet<String>, name: &str, pin: &Pin) -> Result<()> {
        for folder in folders {
            self.check_owner(folder).await?;
            self.objects.put(&pin_key(folder, name), encode_document(pin)?).await?;
        }
        Ok(())
    }

    /// Returns all pins of the folders, or the one with a name.
    pub async fn pins(&self, folders: &BTreeSet<String>, only: Option<&str>) -> Result<Vec<StoredPin>> {
        let (mut pins, mut names) = (Vec::new(), BTreeSet::new());
        for folder in folders {
            for object in self.list_pins(folder).await? {
                if only.is_none_or(|name| name == object.name) && names.insert(object.name.clone()) {
                    let pin = self.read_pin(folder, &object.name).await?;
                    let expires_ms = pin.as_ref().map(|pin| pin.expires_ms(&object));
                    let holder = pin.map(|pin| pin.holder).unwrap_or_default();
                    pins.push(StoredPin { name: object.name, holder, expires_ms });
                }
            }
        }
        pins.sort_by_key(|pin| pin.expires_ms);
        Ok(pins)
    }

    pub async fn unpin(&self, folders: &BTreeSet<String>, pin: &StoredPin) -> Result<()> {
        let keys: Vec<String> = folders.iter().map(|folder| pin_key(folder, &pin.name)).collect();
        self.objects.delete(&keys).await
    }

    pub(super) async fn list_pins(&self, folder: &str) -> Result<Vec<Object>> {
        self.objects.list(&format!("{folder}/{PINS}")).await
    }

    /// Returns `None` if the pin is missing or corrupt.
    pub(super) async fn read_pin(&self, folder: &str, name: &str) -> Result<Option<Pin>> {
        Ok(self.objects.get(&pin_key(folder, name), None).await?.and_then(|text| decode_document(&text)))
    }
}

pub(super) fn pin_key(folder: &str, name: &str) -> String {
    format!("{folder}/{PINS}/{name}")
}
