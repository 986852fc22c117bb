//! A manifest is the YAML file of `mqadmin apply`: the topics, consumer groups, users, ACLs and quotas of one cluster.

mod export;
mod plan;

use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result, anyhow, ensure};
use quorate_base::env::{Disk, decode_text, is_malformed};
use quorate_base::model::quota::Rate;
use quorate_protocol::remoting::body::BrokerData;
use serde::de::IgnoredAny;
use serde::{Deserialize, Serialize};

use super::change::{GroupPatch, TopicPatch};
use crate::client::{Session, list_or_none};

/// A section that is absent is not managed.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub(crate) struct Manifest {
    topics: Option<Vec<TopicPatch>>,
    consumer_groups: Option<Vec<GroupPatch>>,
    users: Option<Vec<User>>,
    quotas: Option<Vec<Quota>>,
}

#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields, default)]
struct User {
    name: String,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    broker_names: Vec<String>,
    #[serde(rename = "type", skip_serializing_if = "Option::is_none")]
    kind: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    status: Option<String>,
    /// Accepted only to explain the alternatives.
    #[serde(skip_serializing)]
    password: Option<IgnoredAny>,
    #[serde(skip_serializing)]
    password_env: Option<String>,
    /// Relative to the manifest.
    #[serde(skip_serializing)]
    password_file: Option<PathBuf>,
    acl: Option<Vec<Grant>>,
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
struct Grant {
    resource: String,
    actions: Vec<String>,
    /// `Allow` if absent.
    #[serde(skip_serializing_if = "Option::is_none")]
    decision: Option<String>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    source_ips: Vec<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    policy_type: Option<String>,
}

/// Has one of `user`, `topic` and `consumerGroup`. A rate that is absent is removed.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields, default)]
struct Quota {
    #[serde(skip_serializing_if = "Option::is_none")]
    user: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    topic: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    consumer_group: Option<String>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    broker_names: Vec<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    send_rate: Option<Rate>,
    #[serde(skip_serializing_if = "Option::is_none")]
    send_byte_rate: Option<Rate>,
    #[serde(skip_serializing_if = "Option::is_none")]
    consume_rate: Option<Rate>,
    #[serde(skip_serializing_if = "Option::is_none")]
    consume_byte_rate: Option<Rate>,
}

impl Manifest {
    pub(crate) fn read(path: &Path) -> Result<Self> {
        let read = || {
            let mut manifest = Self::parse(&decode_text(&Disk::real().read(path)?)?)?;
            for file in manifest.users.iter_mut().flatten().filter_map(|user| user.password_file.as_mut()) {
                *file = path.with_file_name("").join(&file);
            }
            anyhow::Ok(manifest)
        };
        read().with_context(|| path.display().to_string())
    }

    fn parse(text: &str) -> Result<Self> {
        // A snippet could show a password that does not belong in the file.
        let options = serde_saphyr::options! { with_snippet: false };
        let manifest: Option<Self> =
            serde_saphyr::from_str_with_options(text, options).map_err(|error| anyhow!("{error}"))?;
        let manifest = manifest.unwrap_or_default();
        let Self { topics, consumer_groups, users, quotas } = &manifest;
        ensure!(
            topics.is_some() || consumer_groups.is_some() || users.is_some() || quotas.is_some(),
            "the file has none of the sections topics, consumerGroups, users and quotas"
        );
        ensure!(
            !is_malformed(&serde_json::to_string(&manifest)?),
            "a value is not valid UTF-8; save the file as UTF-8"
        );
        Ok(manifest)
    }

    pub(crate) fn to_yaml(&self) -> Result<String> {
        Ok(serde_saphyr::to_string(self)?)
    }
}

/// Returns the broker groups of a cluster, whose name is needed if the name servers know several.
pub(crate) async fn cluster_groups(session: &Session, cluster: Option<&str>) -> Result<Vec<BrokerData>> {
    let groups = session.broker_groups(cluster).await?;
    let mut names = Vec::from_iter(groups.iter().map(|group| group.cluster.as_str()));
    names.sort_unstable();
    names.dedup();
    ensure!(names.len() == 1, "name one cluster with -c (known: {})", list_or_none(&names));
    Ok(groups)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_mistake_is_named_with_its_line_and_without_a_secret() {
        for (text, expected) in [
            (
                "topics:\n  - name: T\n    writeQueueNum: 4\n",
                &["unknown field `writeQueueNum`", "line 3"][..],
            ),
            ("topic:\n  - name: T\n", &["unknown field `topic`", "line 1"]),
            ("topics:\n  - name: T\n    queues: 1\n    queues: 2\n", &["queues", "line 4"]),
            ("topics:\n  - name: T\n    queues: many\n", &["line 3"]),
            (
                "consumerGroups:\n  - name: G\n    groupRetryPolicy: {typ: EXPONENTIAL}\n",
                &["unknown field \"typ\""],
            ),
            ("quotas:\n  - topic: T\n    sendRate: 0\n", &["at least 1"]),
            ("users:\n  - name: u\n    password: hunter2\n    acls: []\n", &["unknown field `acls`"]),
            ("# nothing\n", &["none of the sections"]),
            ("topics: []\n---\nusers: []\n", &["document"]),
        ] {
            let error = format!("{:#}", Manifest::parse(text).unwrap_err());
            assert!(
                expected.iter().all(|part| error.contains(part)) && !error.contains("hunter2"),
                "{text}: {error}"
            );
        }
    }

    #[test]
    fn names_that_look_like_other_yaml_values_survive_an_export() {
        let names = ["007", "1e3", "no", "null", "true", "0x10", "%RETRY%x", "*", "a|b", "-"];
        let topics = names.map(|name| TopicPatch { name: name.into(), ..TopicPatch::default() });
        let manifest = Manifest { topics: Some(topics.to_vec()), ..Manifest::default() };
        assert_eq!(Manifest::parse(&manifest.to_yaml().unwrap()).unwrap().topics.unwrap(), topics);
    }

    #[test]
    fn a_file_may_have_a_byte_order_mark_windows_line_ends_and_a_comment_in_another_encoding() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("cluster.yaml");
        let read = |bytes: &[u8]| {
            Disk::real().replace(&path, bytes).unwrap();
            Manifest::read(&path).map(|manifest| manifest.topics)
        };
        let text = "topics:\n  - name: T\n    attributes: {retention.ms: 1000}\n";
        let (clean, windows) =
            (read(text.as_bytes()).unwrap(), format!("\u{feff}{}", text.replace('\n', "\r\n")));
        assert_eq!(read(windows.as_bytes()).unwrap(), clean);
        assert_eq!(read(&Vec::from_iter(windows.encode_utf16().flat_map(u16::to_le_bytes))).unwrap(), clean);
        assert_eq!(read(&[b"# \xb6\xa9\xb5\xa5\n", text.as_bytes()].concat()).unwrap(), clean);
        assert!(format!("{:#}", read(b"users:\n  - name: \xb6\xa9\n").unwrap_err()).contains("UTF-8"));
    }
}
