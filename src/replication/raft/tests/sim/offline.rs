//! The tools that create a group's first store: a conversion and a restore.
//!
//! They use real threads, so each runs on a thread and a runtime of its own while the simulation's time stands still.

use std::collections::BTreeSet;

use bytes::Bytes;
use quorate_base::env::{Clock, Disk};
use quorate_base::model::lineage::Purpose;
use quorate_store::{Listener, Store, StoreConfig};

use super::super::cluster::{Node, draft};
use super::system;
use super::world::{GROUP, World};
use crate::{Founder, Promotion, Restoration, RestoreTarget};

pub(super) struct Backup {
    snapshot: Option<Bytes>,
    entries: Vec<Bytes>,
    /// The index of the last entry.
    pub(super) last: u64,
}

/// Creates the store of `id` from that of a single broker.
pub(super) fn convert(world: &World, id: usize, seed: u64) {
    let (config, address) = (world.store_config(id), world.address(id));
    apart(seed, async move {
        let (to, old) = (config.root.clone(), world.shape.store_config(config.root.with_extension("single")));
        let old = StoreConfig { retention: config.retention, ..old };
        let mut single =
            Store::open(old.clone(), Disk::real(), Clock::system(), Listener::new(|_| {})).unwrap();
        let mut draft = draft("A", 0, "before the conversion");
        let appended = single.writer.append(std::slice::from_mut(&mut draft)).remove(0).unwrap();
        single.committer.commit(appended.position, draft.bytes()).unwrap();
        single.store.close().unwrap();
        drop(single);
        let promotion = Promotion::open(old, Disk::real()).unwrap();
        promotion.run(&to, &Founder { group: GROUP.into(), id: id as u64, address }, |_| {}).await.unwrap();
        promotion.close().unwrap();
    });
    world.observer.lock().unwrap().ledger.begin_with_snapshot(id);
}

/// Reads the log of a replica up to one of its recent committed entries.
pub(super) async fn back_up(node: &Node, random: &mut fastrand::Rng) -> Backup {
    let shared = &node.group().context.shared;
    loop {
        // Retention can delete a segment meanwhile.
        tokio::time::sleep(std::time::Duration::from_millis(10)).await;
        let Ok(extent) = node.replication.log_extent() else { continue };
        let Ok(snapshot) = node.replication.read_snapshot(extent.start).await else { continue };
        let last = extent.last_index.saturating_sub(random.u64(..30)).max(extent.first_index);
        if let Ok(entries) = shared.committed(extent.first_index, last) {
            return Backup { snapshot: (extent.start > 0).then_some(snapshot), entries, last };
        }
    }
}

/// Creates the store of `id` from a backup.
pub(super) fn restore(world: &World, id: usize, backup: Backup, seed: u64) {
    let target = RestoreTarget {
        to: world.root(id),
        store: world.store_config(id),
        group: GROUP.into(),
        id: id as u64,
        address: Some(world.address(id)),
        purpose: Purpose::Replace,
        parent_name_servers: BTreeSet::new(),
        superseded: Vec::new(),
    };
    apart(seed, async move {
        let mut restoration = Restoration::begin(target, backup.snapshot, 0).unwrap();
        restoration.append(backup.entries).await.unwrap();
        restoration.finish().await.unwrap();
    });
}

/// The thread has the simulation's time, and its randomness comes from `seed`.
fn apart(seed: u64, work: impl Future<Output = ()> + Send) {
    let now = system::now();
    std::thread::scope(|scope| {
        scope.spawn(move || {
            system::simulate(seed);
            system::set_now(now);
            tokio::runtime::Builder::new_current_thread().enable_time().build().unwrap().block_on(work);
        });
    });
}
