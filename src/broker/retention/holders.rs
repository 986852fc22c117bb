//! Describes the readers that hold the oldest segment, for `health`, the metrics and rejected sends.

use quorate_base::env::lock;
use quorate_base::model::Group;
use quorate_protocol::remoting::body::LogHolder;
use tracing::{info, warn};

use super::rules::{Claim, Standing};
use crate::context::Context;

/// Returns whether disk usage exceeds `diskMaxUsedSpaceRatio`, or a limit that is set lower. Blocks on the disk.
pub(super) fn is_filling(context: &Context) -> bool {
    let (store, config) = (context.store(), context.config());
    let limit = (config.disk_max_used_space_ratio)
        .min(config.disk_space_clean_forcibly_ratio)
        .min(config.disk_space_warning_level_ratio);
    store.used_ratio().is_ok_and(|used| used * 100.0 > limit.into()) || store.send_rejection().is_some()
}

pub(super) fn publish(context: &Context, claims: &[Claim]) {
    let holders = Vec::from_iter(claims.iter().map(|claim| describe(context, claim)));
    let mut known = lock(&context.retention.holders);
    if *known == holders {
        return;
    }
    match holders.first() {
        Some(first) if known.first() == Some(first) => {}
        Some(first) => {
            warn!(holder = first.problem, "unread messages hold the oldest segment; see mqadmin health")
        }
        None => info!("unread messages no longer hold the oldest segment"),
    }
    context.store().set_holder(holders.first().map(|LogHolder { problem, release, .. }| {
        format!(
            "The oldest segment cannot be deleted, because {problem}. Add disk space or consume them; to give them up, run \
             mqadmin {release}"
        )
    }));
    *known = holders;
}

fn describe(context: &Context, Claim { group, topic, standing, .. }: &Claim) -> LogHolder {
    let (cluster, name) = (word(&context.config().broker_cluster_name), word(topic.as_str()));
    let of_topic = match topic.is_light() {
        true => format!("deleteTopic -c {cluster} -t {name} --allowLoss"),
        false => format!("purgeTopic -t {name}"),
    };
    let groups = context.metadata.groups();
    let is_unstarted =
        group.as_ref().and_then(|it| groups.first_start(it, |start| start.started_ms.is_none()))
            == Some(true);
    let (problem, release) = match (group.as_ref().map(Group::as_str), standing) {
        (None, _) => (format!("topic {topic} has unexpired messages and no consumer group yet"), of_topic),
        (Some(group), Standing::Unknown) if is_unstarted => (
            format!("topic {topic} has unexpired messages that group {group} may need when it first starts"),
            format!("deleteSubGroup -c {cluster} -g {} --allowLoss", word(group)),
        ),
        (Some(group), Standing::Unknown) => (
            format!("topic {topic} has unexpired messages that the broadcasting group {group} may need"),
            of_topic,
        ),
        (Some(group), _) => (
            format!("group {group} has not consumed the messages of topic {topic}"),
            format!("releaseGroup -c {cluster} -g {} -t {name}", word(group)),
        ),
    };
    LogHolder { group: group.clone(), topic: topic.clone(), problem, release }
}

/// Quotes a name for a shell. A valid name can contain `|`.
fn word(name: &str) -> String {
    match name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"%_-.".contains(&byte)) {
        true => name.to_owned(),
        false => format!("'{}'", name.replace('\'', r"'\''")),
    }
}
