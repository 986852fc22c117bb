//! `quorate up --tier`: the settings that it writes to the replicas' files, so that later starts keep the tier.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, bail};
use quorate_base::env::Disk;
use quorate_config::BrokerConfig;
use quorate_config::properties::Item;

const LEVEL: &str = "tieredStorageLevel";
const PATH: &str = "tieredStoreFilePath";

/// With these, the messages of a new group leave the local disk within a minute. A segment holds the largest message.
const OF_NEW_GROUP: [(&str, &str); 3] = [
    ("mappedFileSizeCommitLog", "16777216"),
    ("fileReservedTime", "0"),
    ("deleteWhen", "00;01;02;03;04;05;06;07;08;09;10;11;12;13;14;15;16;17;18;19;20;21;22;23"),
];

/// Creates the directory of the tier and returns its absolute path. `kept` are the settings of an existing replica.
pub(super) fn open(directory: &Path, kept: &[Item], disk: &Disk) -> Result<PathBuf> {
    // A directory that no longer exists may have been moved to the new path.
    let previous = value(kept, PATH).and_then(|path| Path::new(path).canonicalize().ok());
    if let Some(previous) =
        previous.filter(|previous| directory.canonicalize().ok().as_ref() != Some(previous))
    {
        bail!(
            "the cluster has its tier in {}: --tier cannot be changed; omit it, or move that directory to {} first",
            previous.display(),
            directory.display()
        );
    }
    let create = || {
        disk.make_folder(&std::path::absolute(directory)?)?;
        directory.canonicalize()
    };
    create().with_context(|| format!("create {}", directory.display()))
}

/// Returns the settings to write to the file of a replica. `of_group` are those of a replica that has run before.
pub(super) fn settings(
    directory: Option<&Path>,
    is_new_file: bool,
    of_group: Option<&[Item]>,
) -> BTreeMap<String, String> {
    let mut settings = BTreeMap::new();
    match of_group {
        None if directory.is_some() => settings.extend(OF_NEW_GROUP),
        // A replica whose directory was deleted must match the others.
        Some(items) if is_new_file && (directory.is_some() || value(items, PATH).is_some()) => {
            let keys = OF_NEW_GROUP.into_iter().map(|(key, _)| key).chain([LEVEL, PATH]);
            settings.extend(keys.filter_map(|key| Some((key, value(items, key)?))));
        }
        _ => {}
    }
    let path = directory.map(Path::to_string_lossy);
    settings.extend(path.iter().flat_map(|path| [(LEVEL, "NOT_IN_DISK"), (PATH, path.as_ref())]));
    settings.into_iter().map(|(key, value)| (key.to_owned(), value.to_owned())).collect()
}

/// Returns the line of the startup report, if the broker has its tier in a directory.
pub(super) fn report(config: &BrokerConfig) -> Option<String> {
    (config.has_tier() && config.object_store_bucket.is_empty()).then(|| {
        format!(
            "  tier         {}  (full {} MiB segments, local for {} h; try `quorate bench send -t Hello --rate 5000`, \
             then `mqadmin topicSize`)\n",
            config.tiered_store_file_path,
            config.mapped_file_size_commit_log.div_ceil(1 << 20),
            config.file_reserved_time
        )
    })
}

fn value<'a>(items: &'a [Item], key: &str) -> Option<&'a str> {
    items.iter().rev().find(|item| item.key == key).map(|item| item.value.as_str())
}
