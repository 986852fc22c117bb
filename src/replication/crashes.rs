//! A crash at every change of a disk, for tests.
//!
//! A first run counts the changes. Then, for each of them, the process dies in it: with all that it wrote kept, with all
//! lost that was not synced, with a part of that lost.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use quorate_base::env::test_tier::rounds;
use quorate_base::env::{Change, Faults};
use quorate_store::ReadLimits;
use tempfile::TempDir;

/// When the scripts begin, in milliseconds since 1970.
pub(super) const NOW_MS: i64 = 1_700_000_000_000;
/// For reading all that a script has left.
pub(super) const LIMITS: ReadLimits = ReadLimits::same(32, 1 << 20);

/// What a crash takes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Loss {
    /// The process dies.
    Nothing,
    /// The power fails; nothing had reached the disk by itself.
    AllUnsynced,
    /// The power fails; some had. The recovery fails, too.
    Some,
}

impl Loss {
    /// Takes it from the disk of a dead process.
    pub(super) fn of(self, faults: &Faults, random: &mut fastrand::Rng) {
        match self {
            Self::Nothing => {}
            Self::AllUnsynced => faults.lose_power(|| true).unwrap(),
            Self::Some => faults.lose_power(|| random.bool()).unwrap(),
        }
    }
}

/// Says on a failure which crash it was.
pub(super) struct Said {
    change: u64,
    loss: Loss,
    last: Option<(Change, PathBuf)>,
}

impl Said {
    pub(super) fn new(change: u64, loss: Loss, changes: &[(Change, PathBuf)]) -> Self {
        Self { change, loss, last: changes.last().cloned() }
    }
}

impl Drop for Said {
    fn drop(&mut self) {
        if std::thread::panicking() {
            eprintln!("crash in change {}, {:?}, losing {:?}", self.change, self.last, self.loss);
        }
    }
}

/// Returns a temporary folder, in memory where there is room for that.
pub(super) fn folder() -> TempDir {
    let memory = Path::new("/dev/shm");
    if memory.is_dir() { tempfile::tempdir_in(memory) } else { tempfile::tempdir() }.unwrap()
}

/// Calls `crash` for each of `changes`, from 1 on. The quick tier rotates the kinds of loss, and the full tier tries each.
pub(super) fn at_every_change(changes: &[(Change, PathBuf)], crash: impl Fn(u64, Loss) + Sync) {
    let mut kinds: BTreeMap<Change, usize> = BTreeMap::new();
    changes.iter().for_each(|(change, _)| *kinds.entry(*change).or_default() += 1);
    let losses = rounds("QUORATE_LOSSES", 1, 3);
    println!("crashes in {} changes, each with {losses} kinds of loss: {kinds:?}", changes.len());
    let count = changes.len() as u64;
    let crash = &crash;
    let failed = std::thread::scope(|scope| {
        let parts = [0, 1].map(|part| {
            scope.spawn(move || {
                let mut failed = Vec::new();
                for change in (1..=count).filter(|change| change % 2 == part) {
                    let kinds = [Loss::Nothing, Loss::AllUnsynced, Loss::Some].into_iter().cycle();
                    for loss in kinds.skip(change as usize % 3).take(losses) {
                        let once = std::panic::AssertUnwindSafe(|| crash(change, loss));
                        if std::panic::catch_unwind(once).is_err() {
                            failed.push((change, loss));
                        }
                    }
                }
                failed
            })
        });
        parts.map(|part| part.join().unwrap()).concat()
    });
    assert!(
        failed.is_empty(),
        "{} of {} crashes lost something: {failed:?}",
        failed.len(),
        losses * changes.len()
    );
}
