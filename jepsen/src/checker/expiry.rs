//! The ConsumeQueue files and IndexFiles of deleted segments are deleted too.

use std::path::{Path, PathBuf};
use std::{fs, io};

use super::Findings;
use super::identity::{ENTRY, begin, list};

/// Where the header of an IndexFile has the position of its last record.
const INDEX_END_AT: usize = 24;

/// Checks the stores of replicas that have stopped.
pub(crate) fn check(stores: &[(usize, PathBuf)], findings: &mut Findings) -> io::Result<()> {
    for (_, store) in stores {
        let start = begin(store)?;
        for topic in list(&store.join("consumequeue"))? {
            for queue in list(&topic)? {
                check_files(&queue, |len| len.saturating_sub(ENTRY), start, findings)?;
            }
        }
        if store.join("index").exists() {
            check_files(&store.join("index"), |_| INDEX_END_AT, start, findings)?;
        }
    }
    Ok(())
}

/// `last_at` maps the length of a file to the offset of its last position. The newest file of a directory always stays.
fn check_files(
    directory: &Path,
    last_at: fn(usize) -> usize,
    start: u64,
    findings: &mut Findings,
) -> io::Result<()> {
    for path in list(directory)?.iter().rev().skip(1) {
        let bytes = fs::read(path)?;
        let last = bytes.get(last_at(bytes.len())..).and_then(<[u8]>::first_chunk);
        let last = last.map_or(0, |last| u64::from_be_bytes(*last));
        if last < start {
            let text = format!("{} ends at position {last}, but the log starts at {start}", path.display());
            findings.add("not deleted", text);
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_before_the_log_is_reported_unless_it_is_the_newest() {
        let store = tempfile::tempdir().unwrap();
        let write = |name: &str, at: usize, position: u64| {
            let (path, mut bytes) = (store.path().join(name), [0; 2 * ENTRY]);
            bytes[at..at + 8].copy_from_slice(&position.to_be_bytes());
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, bytes).unwrap();
        };
        write("commitlog/100", 0, 0);
        write("consumequeue/Idle/0/0", ENTRY, 10);
        for (number, position) in [99, 100, 200].into_iter().enumerate() {
            write(&format!("consumequeue/T/0/{number}"), ENTRY, position);
            write(&format!("index/{number}"), INDEX_END_AT, position);
        }
        let mut findings = Findings::default();
        check(&[(0, store.path().to_owned())], &mut findings).unwrap();
        let examples = &findings.0["not deleted"].examples;
        assert!(examples.len() == 2 && examples.iter().all(|text| text.contains("/0 ends at position 99")));
    }
}
