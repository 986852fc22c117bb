//! Copies the sends that the source has accepted after the cut, until the group releases it.
//!
//! A source whose configuration file cannot keep the fence restarts without it, and accepts sends until the guard has fenced it again.
//! They become new messages of the group, at least once. What the source derives from its pending messages is left out.

use std::sync::Arc;
use std::time::Duration;

use quorate_base::env::{LogOnce, tick};
use quorate_base::message::{Message, Properties, Record, SysFlag, key};
use quorate_base::model::migration::{LateSends, Migration, Phase};
use quorate_base::model::{Topic, system_topic};
use quorate_metadata::MetadataCommand;
use quorate_protocol::remoting::Client;
use quorate_replication::LeaderPermit;
use quorate_store::Draft;
use tracing::warn;

use super::error::{ImportError, Result};
use super::prefetch::Taken;
use super::reader::{Reader, check_last};
use crate::context::Context;
use crate::migration::calls::members::{Members, security};
use crate::migration::calls::source::Source;
use crate::slave::master_at;

const INTERVAL: Duration = Duration::from_millis(500);
/// The position is committed after this many bytes, even if they had no send.
const STEP_BYTES: u64 = 16 << 20;

pub(in crate::migration) async fn follow(context: &Context, permit: LeaderPermit) {
    let is_guarded = |migration: &Migration| {
        migration.phase == Phase::Done
            && migration.late_sends.is_some()
            && !migration.members.is_empty()
            && context.owns(migration)
    };
    let mut failures = LogOnce::default();
    loop {
        let began = context.await_migration(is_guarded).await;
        let ended = tokio::select! {
            _ = context.await_migration(|now| !is_guarded(now) || now.revision != began.revision) => continue,
            ended = follow_master(context, permit, &began) => ended,
        };
        // A source that is stopped causes transient errors.
        let trouble = match ended {
            Err(ImportError::Fatal(reason)) => Err(reason),
            _ => Ok(()),
        };
        context.migration_progress().trouble = trouble.clone().err();
        failures.ok_or_log(
            trouble,
            |reason| warn!(%reason, "cannot copy what the former source accepts; stop it"),
        );
        tick(INTERVAL).await;
    }
}

/// Returns when the source has no master, or another one.
async fn follow_master(context: &Context, permit: LeaderPermit, migration: &Migration) -> Result<()> {
    let (client, mut progress) =
        (security(context, migration)?.client(), migration.late_sends.unwrap_or_default());
    let master = async || {
        let members = Members::read(context, &client, migration.members.keys().cloned().collect()).await;
        // The fence can change a master's ID.
        let masters = members.running.iter().filter(|member| member.get("brokerRole") != "SLAVE");
        masters.max_by_key(|member| member.address == migration.source).map(|member| member.address.clone())
    };
    let Some(address) = master().await else { return Ok(()) };
    let source = Arc::new(Source::connect(&client, &address).await?);
    let extent = source.extent().await?;
    let is_replaced = match context.metadata.import().copied() {
        Some(copied) => matches!(check_last(&source, copied).await, Err(ImportError::Fatal(_))),
        None => false,
    };
    // After a restart, DLedger reports less until it has committed an entry.
    if extent.end < progress.position && source.has("enableDLegerCommitLog") {
        return Ok(());
    }
    if is_replaced || extent.end < progress.position {
        return Err(ImportError::Fatal(format!("{address} runs with another log than at the cut")));
    }
    let mut reader = Reader::new(Arc::clone(&source), progress.position.max(extent.start));
    while master().await.as_ref() == Some(&address) {
        let end = match source.replicated_end().await? {
            Some(end) => end,
            None => source.extent().await?.end,
        };
        let mut copied = 0;
        while reader.position() < progress.position + STEP_BYTES
            && let Some(Taken { bytes, .. }) = reader.next(end).await?
        {
            let record = Record::decode(&bytes).expect("the reader has decoded it");
            if is_send(&record, context.metadata.import().copied().map_or(0, |copied| copied.end)) {
                append(context, permit, (&client, &address), &record).await?;
                copied += 1;
            }
        }
        if copied > 0 {
            warn!(
                copied,
                source = address,
                "copied messages that the former source accepted without its fence"
            );
        }
        if copied > 0 || reader.position() >= progress.position + STEP_BYTES {
            progress = LateSends { position: reader.position(), copied: progress.copied + copied };
            let advance = |migration: &mut Migration| {
                migration.late_sends = Some(progress);
                Ok(())
            };
            context.change_migration(permit, advance).await.map_err(|error| error.to_string())?;
        }
        if reader.position() >= end {
            tick(INTERVAL).await;
        }
    }
    Ok(())
}

/// Returns whether a producer has caused a record. The records below `cut` were copied before the cut.
fn is_send(record: &Record<'_>, cut: u64) -> bool {
    let [real, rolled, delivered, checked, renewed] = record.properties().get_all([
        key::REAL_TOPIC,
        key::TIMER_ROLL_TIMES,
        key::TIMER_DEQUEUE_MS,
        key::TRANSACTION_CHECK_TIMES,
        key::TRAN_PREPARED_QUEUE_OFFSET,
    ]);
    let is_for_consumers = |name: &str| {
        let topic = Topic::new(name);
        (!system_topic::is_system(name) || name == system_topic::TRACE)
            && !topic.is_retry()
            && !topic.is_dlq()
    };
    let is_first_half = checked.is_none() && renewed.is_none();
    match record.topic {
        system_topic::SCHEDULE => real.is_some_and(is_for_consumers),
        system_topic::TIMER => real.is_some_and(is_for_consumers) && rolled.is_none(),
        system_topic::TRANS_HALF => is_first_half,
        topic if !is_for_consumers(topic) || !record.sys_flag.is_queued() => false,
        // Its producer may be gone when the group checks the half message.
        _ if record.sys_flag.transaction() == SysFlag::TRANSACTION_COMMIT => {
            is_first_half && record.prepared_transaction_offset.cast_unsigned() >= cut
        }
        topic => real != Some(topic) && delivered.is_none(),
    }
}

async fn append(
    context: &Context,
    permit: LeaderPermit,
    (client, address): (&Client, &str),
    record: &Record<'_>,
) -> Result<()> {
    let is_pending = system_topic::is_system(record.topic);
    let topic =
        Topic::new(record.properties().get(key::REAL_TOPIC).filter(|_| is_pending).unwrap_or(record.topic));
    if context.metadata.topics().get(&topic).is_none() {
        let mut topics = master_at(client, address).topics().await.map_err(String::from)?;
        if let Some(config) = topics.topic_config_table.remove(&topic) {
            context
                .replication
                .change(permit, MetadataCommand::PutTopic(config.with_simple_queues()))?
                .committed()
                .await?;
            context.announcer.topics_changed();
        }
    }
    let properties = Properties::new(record.properties).terminated();
    let message = Message {
        store_host: context.address,
        sys_flag: record.sys_flag.with(SysFlag::TRANSACTION_ROLLBACK, false),
        prepared_transaction_offset: 0,
        properties: properties.as_str(),
        ..record.to_message()
    };
    let config = context.config();
    let is_light = config.enable_lmq
        && config.enable_multi_dispatch
        && !is_pending
        && properties.get(key::INNER_MULTI_DISPATCH).is_some();
    let draft = if is_light { Draft::in_light_queues(&message) } else { Draft::new(&message) };
    let draft =
        draft.map_err(|error| ImportError::Fatal(format!("cannot store a message of {topic}: {error}")))?;
    context.replication.append(permit, draft).await?.committed().await?;
    Ok(())
}

#[cfg(test)]
mod tests {
    use quorate_base::message::{encode_record, patch_record};
    use quorate_base::model::{PhysicalOffset, QueueOffset};

    use super::*;

    #[test]
    fn only_what_a_producer_has_caused_is_a_send() {
        use system_topic::{SCHEDULE, TIMER, TRANS_HALF, TRANS_OP_HALF};
        for (topic, properties, half_position, expected) in [
            ("T", "", None, true),
            ("T", "REAL_TOPIC=Other", None, true),
            ("T", "REAL_TOPIC=T", None, false),
            ("T", "TIMER_DEQUEUE_MS=1", None, false),
            ("T", "", Some(100), true),
            ("T", "", Some(99), false),
            ("T", "TRANSACTION_CHECK_TIMES=1", Some(100), false),
            ("%RETRY%G", "", None, false),
            (SCHEDULE, "REAL_TOPIC=T", None, true),
            (SCHEDULE, "REAL_TOPIC=%RETRY%G", None, false),
            (TIMER, "REAL_TOPIC=T", None, true),
            (TIMER, "REAL_TOPIC=T TIMER_ROLL_TIMES=1", None, false),
            (TIMER, "REAL_TOPIC=rmq_sys_REVIVE_LOG_c", None, false),
            (TRANS_HALF, "REAL_TOPIC=T", None, true),
            (TRANS_HALF, "REAL_TOPIC=T TRANSACTION_CHECK_TIMES=1", None, false),
            (TRANS_OP_HALF, "", None, false),
        ] {
            let (text, mut bytes) = (properties.replace('=', "\u{1}").replace(' ', "\u{2}"), Vec::new());
            let mut message = Message::plain(topic, 0, "body", &text);
            message.sys_flag = message.sys_flag.with(SysFlag::TRANSACTION_COMMIT, half_position.is_some());
            message.prepared_transaction_offset = half_position.unwrap_or(0);
            encode_record(&message, &mut bytes).unwrap();
            patch_record(&mut bytes, QueueOffset(0), PhysicalOffset(200), 1_700_000_000_000);
            assert_eq!(
                is_send(&Record::decode(&bytes).unwrap(), 100),
                expected,
                "{topic} {properties} {half_position:?}"
            );
        }
    }
}
