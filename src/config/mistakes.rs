//! Recognizes common mistakes in values and arguments.
//!
//! Apache RocketMQ takes comments, quotes and shell syntax in a name or path literally, and existing stores and routes contain
//! that text. Quorate therefore warns about such a value, but never reinterprets it.

use std::path::Path;

use quorate_base::env::is_control;

use super::address::{is_host_and_port, split_list};
use super::broker::{BrokerConfig, BrokerRole};
use super::listeners::is_invalid;

const COMMENT: &str = "the comment is part of the value; move it to its own line";
const EMPTY_CLUSTER_NAME: &str =
    "the cluster name is empty; set a name, or remove the key to use DefaultCluster";

const QUOTES: [char; 7] = ['"', '\'', '`', '“', '”', '‘', '’'];

/// Keys whose value is a list with `;` between items that contain no other separator.
const LISTS: [&str; 2] = ["namesrvAddr", "configBlackList"];

/// Keys that locate a bucket or something in its service.
const LOCATIONS: [&str; 5] =
    ["archiveUrl", "objectStoreBucket", "objectStoreEndpoint", "objectStoreKmsKeyId", "objectStoreRegion"];

/// Keys of Apache RocketMQ 3 and 4, or of their tutorials, that Apache RocketMQ 5 no longer has.
const LEGACY_KEYS: [&str; 13] = [
    "abortFile",
    "checkTransactionMessageEnable",
    "filterServerNums",
    "mapedFileSizeCommitLog",
    "mapedFileSizeConsumeQueue",
    "mapedFileSizeConsumeQueueExt",
    "storeCheckpoint",
    "storePathAbort",
    "storePathCheckpoint",
    "storePathConsumeQueue",
    "storePathConsumerQueue",
    "storePathIndex",
    "storePathQueue",
];

pub(super) fn is_legacy_key(key: &str) -> bool {
    LEGACY_KEYS.contains(&key)
}

/// Returns whether a key's value is a path.
pub(super) fn is_path(key: &str) -> bool {
    key.starts_with("storePath") || ["Path", "Dir", "File"].iter().any(|suffix| key.ends_with(suffix))
}

/// Returns whether a key's value is a name. Unlike other text, names and paths are never secret.
pub(super) fn is_name(key: &str) -> bool {
    key.ends_with("Name") || ["dLegerGroup", "regionId"].contains(&key)
}

/// Returns a list with `;` between its items, if it was written with another separator.
pub(super) fn corrected_list(key: &str, value: &str) -> Option<String> {
    if !LISTS.contains(&key) || has_comment(value) {
        return None;
    }
    let items: Vec<&str> = split_list(value).collect();
    let is_correct =
        value.split(';').map(str::trim).filter(|item| !item.is_empty()).eq(items.iter().copied());
    let is_valid = key != "namesrvAddr" || items.iter().all(|item| is_host_and_port(item));
    (!is_correct && is_valid).then(|| items.join(";"))
}

/// Returns the warning for a valid value that is probably not what its author meant.
pub(super) fn in_text(key: &str, value: &str) -> Option<String> {
    // The warning shows the value, and a URL can contain a password.
    let is_location = LOCATIONS.contains(&key) && !value.contains('@');
    if !is_path(key) && !is_name(key) && !is_location && !LISTS.contains(&key) {
        return None;
    }
    let mistake = if is_path(key) && has_drive_letter(value) {
        "this is a Windows path, and a backslash starts an escape sequence; use a Linux path"
    } else if value.starts_with('~') {
        "~ is not expanded; write an absolute path"
    } else if value.ends_with([';', ',']) && !LISTS.contains(&key) {
        "the trailing punctuation is part of the value; remove it"
    } else {
        in_any_value(value)?
    };
    if !is_path(key) {
        return Some(mistake.to_owned());
    }
    let absolute = std::path::absolute(value).unwrap_or_else(|_| value.into());
    Some(format!("{mistake}. The path in use is {}", absolute.display()))
}

/// Returns the probable reason why a value was rejected.
pub(super) fn in_rejected_value(value: &str) -> Option<&'static str> {
    let suffix = value.trim_start_matches(|character: char| character.is_ascii_digit());
    let after_number = if suffix.len() < value.len() { suffix.trim() } else { "" };
    let is_unit = ["k", "kb", "kib", "m", "mb", "mib", "g", "gb", "gib", "ms", "s", "h", "d"]
        .iter()
        .any(|unit| after_number.eq_ignore_ascii_case(unit));
    in_any_value(value).or(match after_number {
        "%" => Some("remove the % sign"),
        _ if after_number.starts_with('*') => Some("expressions are not evaluated; write the result"),
        _ if is_unit => Some("units are not supported; write the number in the unit of this key"),
        _ => None,
    })
}

fn in_any_value(value: &str) -> Option<&'static str> {
    if has_comment(value) {
        Some(COMMENT)
    } else if has_variable(value) {
        Some("variables and commands are not expanded; write the value itself")
    } else if value.starts_with(QUOTES) || value.ends_with(QUOTES) {
        Some("the quotes are part of the value; remove them")
    } else if value
        .contains(|character: char| is_control(character) || (character.is_whitespace() && character != ' '))
    {
        Some("the value contains a control character or an invisible one; remove it")
    } else {
        None
    }
}

fn has_comment(value: &str) -> bool {
    value.contains('#') || [" //", "\t//", " /*", " <!--"].iter().any(|start| value.contains(start))
}

fn has_variable(value: &str) -> bool {
    let is_windows_variable = value.strip_prefix('%').is_some_and(|rest| rest.contains('%'));
    value.contains(['$', '`']) || value.contains("{{") || is_windows_variable
}

fn has_drive_letter(path: &str) -> bool {
    matches!(path.as_bytes(), [letter, b':', ..] if letter.is_ascii_alphabetic())
}

impl BrokerConfig {
    /// Returns why `brokerClusterName` is certainly not what its author meant. Only a store that already has this name may use it.
    pub fn cluster_name_mistake(&self) -> Option<&'static str> {
        let name = &self.broker_cluster_name;
        if name.is_empty() { Some(EMPTY_CLUSTER_NAME) } else { has_comment(name).then_some(COMMENT) }
    }
}

/// Returns the keys of a broker whose effect probably differs from what their author expects, each with its warning.
pub(super) fn in_broker(
    config: &BrokerConfig,
    is_set: &dyn Fn(&str) -> bool,
) -> Vec<(&'static str, &'static str)> {
    let is_raft = config.enable_dleger_commit_log;
    let is_label = |pair: &str| pair.trim().is_empty() || (pair.contains(':') && !pair.contains(';'));
    let mistakes = [
        (
            config.dleger_peers.is_some() && !is_raft,
            "dLegerPeers",
            "ignored, so this broker is not in a Raft group; set enableDLegerCommitLog=true or remove the key",
        ),
        (
            config.broker_role == BrokerRole::SyncMaster && !is_set("inSyncReplicas"),
            "brokerRole",
            "sends return SLAVE_NOT_AVAILABLE until a slave is in sync, because inSyncReplicas defaults to 2; \
             Apache RocketMQ 5 uses 1 and waits for no slave. Set inSyncReplicas to the intended value",
        ),
        (config.broker_cluster_name.is_empty(), "brokerClusterName", EMPTY_CLUSTER_NAME),
        (
            is_invalid(&config.broker_ip2),
            "brokerIP2",
            "not an IP address or a host name, so slaves cannot connect; correct or remove it",
        ),
        (
            !config.metrics_label.split(',').all(is_label),
            "metricsLabel",
            "labels are dropped or merged; write name:value,name:value",
        ),
    ];
    mistakes.into_iter().filter(|(applies, ..)| *applies).map(|(_, key, warning)| (key, warning)).collect()
}

/// Separates a server's `key=value` arguments from the others, which Apache RocketMQ ignores. Returns a warning for each of those.
pub fn split_arguments(arguments: &[String]) -> (Vec<String>, Vec<String>) {
    let is_setting = |argument: &String| match argument.split_once('=') {
        Some((key, _)) => !key.trim().is_empty(),
        // Loading then rejects it.
        None => argument.split([':', ' ']).next().and_then(super::protection::resembled).is_some(),
    };
    let (settings, others): (Vec<_>, Vec<_>) = arguments.iter().cloned().partition(is_setting);
    let warning = |argument: String| {
        let extension = Path::new(&argument).extension().unwrap_or_default();
        let remedy = if extension == "conf" || extension == "properties" {
            "put -c before a configuration file"
        } else if is_host_and_port(&argument) {
            "pass all name servers to -n as one quoted argument, separated by ;"
        } else {
            "remove it, or write a setting as key=value"
        };
        format!("command line: the argument \"{argument}\" is ignored; {remedy}")
    };
    (settings, others.into_iter().map(warning).collect())
}
