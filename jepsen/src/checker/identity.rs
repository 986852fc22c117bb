//! Replicas are the same, byte for byte.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use super::Findings;

/// Bytes of a ConsumeQueue entry.
pub(super) const ENTRY: usize = 20;

/// Entries of each queue, by position.
type Queues = BTreeMap<String, BTreeMap<u64, [u8; ENTRY]>>;
/// Segments of a log, by where they begin.
type Segments = BTreeMap<u64, PathBuf>;

/// Returns where two logs differ between `from` and `end`, if they do. A segment that one of them lacks differs at its begin.
fn first_difference(one: &Segments, two: &Segments, from: u64, end: u64) -> io::Result<Option<u64>> {
    let bases: BTreeSet<u64> = one.keys().chain(two.keys()).copied().collect();
    for base in bases.range(from..) {
        let (Some(one), Some(two)) = (one.get(base), two.get(base)) else { return Ok(Some(*base)) };
        if let Some(at) = difference(one, two, *base, end)? {
            return Ok(Some(at));
        }
    }
    Ok(None)
}

/// Likewise of one segment of two stores, which must both have it.
pub(crate) fn segment_difference(one: &Path, two: &Path, base: u64, end: u64) -> io::Result<Option<u64>> {
    let path = |store: &Path| store.join("commitlog").join(format!("{base:020}"));
    difference(&path(one), &path(two), base, end)
}

/// Returns where the log of a store begins.
pub(crate) fn begin(store: &Path) -> io::Result<u64> {
    Ok(segments(store, u64::MAX)?.into_keys().next().unwrap_or(0))
}

fn difference(one: &Path, two: &Path, base: u64, end: u64) -> io::Result<Option<u64>> {
    let (a, b) = (fs::read(one)?, fs::read(two)?);
    let len = usize::try_from(end - base).unwrap_or(usize::MAX).min(a.len()).min(b.len());
    Ok(a[..len].iter().zip(&b[..len]).position(|(a, b)| a != b).map(|at| base + at as u64))
}

/// Returns the segments that begin before `end`. Those behind it are made before they are needed.
fn segments(store: &Path, end: u64) -> io::Result<Segments> {
    let mut found = Segments::new();
    for entry in fs::read_dir(store.join("commitlog"))? {
        let path = entry?.path();
        let base = path.file_name().and_then(|name| name.to_str()).and_then(|name| name.parse().ok());
        found.extend(base.filter(|base: &u64| *base < end).map(|base| (base, path)));
    }
    Ok(found)
}

/// Compares the stores of replicas that have stopped, up to the end of what is committed everywhere.
///
/// Each deletes at its own pace after pressure on a majority. Without that (`full_until` is `None`), all begin at one place; a replica
/// that was wiped, or joined, gets all that the others have.
pub(crate) fn check(
    stores: &[(usize, PathBuf)],
    end: u64,
    full_until: Option<Duration>,
    findings: &mut Findings,
) -> io::Result<()> {
    let Some(((first, first_store), others)) = stores.split_first() else { return Ok(()) };
    let (log, queues) = (segments(first_store, end)?, consume_queues(first_store, end)?);
    for (node, store) in others {
        let (other_log, other_queues) = (segments(store, end)?, consume_queues(store, end)?);
        let (begin, other_begin) = (begin(first_store)?, begin(store)?);
        if begin != other_begin && full_until.is_none() {
            let text = format!(
                "the log starts at {begin} on n{first} and at {other_begin} on n{node}, but no majority \
                 was under pressure to delete"
            );
            findings.add("logs differ", text);
        }
        let from = begin.max(other_begin);
        if let Some(at) = first_difference(&log, &other_log, from, end)? {
            findings.add("logs differ", format!("n{first} and n{node} differ at byte {at} of {end}"));
        }
        let names: BTreeSet<&String> = queues.keys().chain(other_queues.keys()).collect();
        for name in names {
            // Whatever is in the log is in its queue, too.
            let (a, b) = (entries(&queues, name, from), entries(&other_queues, name, from));
            if a != b {
                let difference = a.iter().zip(&b).find(|(a, b)| a != b);
                let difference = difference.map_or_else(String::new, |((at, a), (other_at, b))| {
                    format!("; first difference: {a:02x?} at position {at}, {b:02x?} at {other_at}")
                });
                let (a, b) = (a.len(), b.len());
                let text = format!("{name} has {a} entries on n{first} and {b} on n{node}{difference}");
                findings.add("queues differ", text);
            }
        }
    }
    Ok(())
}

/// Returns a queue's entries that lead to `from` or behind it; none if there is no such queue.
fn entries<'a>(queues: &'a Queues, name: &str, from: u64) -> Vec<(&'a u64, &'a [u8; ENTRY])> {
    queues.get(name).map(|entries| entries.range(from..).collect()).unwrap_or_default()
}

/// Returns each queue's entries that lead to before `end`, by position.
fn consume_queues(store: &Path, end: u64) -> io::Result<Queues> {
    let mut queues = Queues::new();
    for topic in list(&store.join("consumequeue"))? {
        for queue in list(&topic)? {
            let mut entries = BTreeMap::new();
            for file in list(&queue)? {
                let bytes = fs::read(&file)?;
                for entry in bytes.as_chunks::<ENTRY>().0 {
                    let position = u64::from_be_bytes(entry[..8].try_into().expect("8 bytes"));
                    let size = u32::from_be_bytes(entry[8..12].try_into().expect("4 bytes"));
                    if size > 0 && position + u64::from(size) <= end {
                        entries.insert(position, *entry);
                    }
                }
            }
            if !entries.is_empty() {
                queues.insert(format!("{}/{}", name_of(&topic), name_of(&queue)), entries);
            }
        }
    }
    Ok(queues)
}

pub(super) fn list(folder: &Path) -> io::Result<Vec<PathBuf>> {
    let mut paths =
        fs::read_dir(folder)?.map(|entry| entry.map(|entry| entry.path())).collect::<io::Result<Vec<_>>>()?;
    paths.sort();
    Ok(paths)
}

fn name_of(path: &Path) -> String {
    path.file_name().unwrap_or_default().to_string_lossy().into_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    const SEGMENT: u64 = 100;

    /// Makes a store with a record at each 10 bytes: the segments from `log` on, and the entries of each queue from a position on.
    fn store(folder: &Path, node: usize, log: u64, queues: &[(&str, u64)]) -> (usize, PathBuf) {
        let store = folder.join(format!("n{node}"));
        fs::create_dir_all(store.join("commitlog")).unwrap();
        for base in (log..3 * SEGMENT).step_by(SEGMENT as usize) {
            fs::write(store.join("commitlog").join(format!("{base:020}")), [7u8; SEGMENT as usize]).unwrap();
        }
        for (topic, from) in queues {
            let mut bytes: Vec<u8> = Vec::new();
            for position in (*from..3 * SEGMENT).step_by(10) {
                bytes.extend(position.to_be_bytes());
                bytes.extend(10u32.to_be_bytes());
                bytes.extend([0u8; 8]);
            }
            let queue = store.join("consumequeue").join(topic).join("0");
            fs::create_dir_all(&queue).unwrap();
            fs::write(queue.join(format!("{:020}", 0)), bytes).unwrap();
        }
        (node, store)
    }

    #[test]
    fn a_replica_that_lost_the_beginning_is_found() {
        let folder = std::env::temp_dir().join(format!("jepsen-identity-{}", std::process::id()));
        let all = [("A", 0), ("B", 0)];
        let full = Some(Duration::from_secs(1));
        for (log, queues, full_until, expected) in [
            (0, &all[..], None, &[][..]),
            (SEGMENT, &all, None, &["logs differ"]),
            (SEGMENT, &all, full, &[]),
            // What was deleted may be gone from the queues, too.
            (SEGMENT, &[("A", SEGMENT), ("B", SEGMENT)], full, &[]),
            (0, &[("A", 0), ("B", 50)], None, &["queues differ"]),
            (0, &[("A", 0), ("B", 50)], full, &["queues differ"]),
            (0, &all[..1], None, &["queues differ"]),
        ] {
            // Whoever of them is the first.
            for order in [[0, 1], [1, 0]] {
                let stores = [store(&folder, order[0], 0, &all), store(&folder, order[1], log, queues)];
                let mut findings = Findings::default();
                let stores = order.map(|at| stores[at].clone());
                check(&stores, 3 * SEGMENT, full_until, &mut findings).unwrap();
                let found: Vec<_> = findings.0.into_keys().collect();
                assert_eq!(found, expected, "{log} {queues:?} {full_until:?}");
                fs::remove_dir_all(&folder).unwrap();
            }
        }
    }

    #[test]
    fn queues_may_differ_where_the_whole_log_is_deleted() {
        let (folder, end) = (tempfile::tempdir().unwrap(), 2 * SEGMENT);
        let stores = [(0, 0), (1, 50)].map(|(node, from)| store(folder.path(), node, end, &[("A", from)]));
        let mut findings = Findings::default();
        check(&stores, end, Some(Duration::ZERO), &mut findings).unwrap();
        assert!(findings.0.is_empty());
    }

    #[test]
    fn a_segment_that_is_missing_between_others_is_found() {
        let folder = std::env::temp_dir().join(format!("jepsen-segment-{}", std::process::id()));
        let stores = [0, 1].map(|node| store(&folder, node, 0, &[("A", 0)]));
        let (one, two) = (&stores[0].1, &stores[1].1);
        assert_eq!(segment_difference(one, two, SEGMENT, 3 * SEGMENT).unwrap(), None);
        fs::remove_file(two.join("commitlog").join(format!("{SEGMENT:020}"))).unwrap();
        assert!(segment_difference(one, two, SEGMENT, 3 * SEGMENT).is_err());
        let mut findings = Findings::default();
        check(&stores, 3 * SEGMENT, Some(Duration::ZERO), &mut findings).unwrap();
        assert_eq!(findings.0.into_keys().collect::<Vec<_>>(), ["logs differ"]);
        fs::remove_dir_all(&folder).unwrap();
    }
}
