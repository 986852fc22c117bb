//! `updateSubGroup`, `updateSubGroupList`, `deleteSubGroup`, `getConsumerConfig`, `setConsumeMode`.

use std::path::PathBuf;

use anyhow::{Result, bail};
use quorate_base::model::{ExponentialRetryPolicy, Group, SubscriptionGroupConfig, Topic};
use quorate_client::request;
use quorate_protocol::remoting::body::{MessageRequestMode, SetMessageRequestModeRequestBody};
use serde_json::json;

use super::change::{AllowLoss, AllowReorder, no_count};
use super::effect::{DryRun, Effect};
use super::java::java_map;
use super::json_input;
use super::options::Where;
use super::topic_config::parse_attributes;
use crate::client::{Session, only};
use crate::ops::change::{Change, Danger, GroupPatch, Operation, Placed, Plan, Presence, Put};
use crate::ops::consumers::consume_stats_in;
use crate::ops::{group, topic};
use crate::program::Output;

/// Options of `updateSubGroup`.
#[derive(Debug, clap::Args)]
#[command(
    after_help = "An omitted option keeps the group's current value. The defaults apply to a new group."
)]
pub(super) struct UpdateSubGroup {
    #[command(flatten)]
    target: Where,
    /// Consumer group name
    #[arg(short = 'g', long = "groupName")]
    group: String,
    /// Allow the group to consume [default: true]
    #[arg(short = 's', long = "consumeEnable")]
    consume_enable: Option<bool>,
    /// Allow the group to start from the earliest offset [default: false]
    #[arg(short = 'm', long = "consumeFromMinEnable")]
    consume_from_min_enable: Option<bool>,
    /// Allow the group to consume in broadcast mode [default: false]
    #[arg(short = 'd', long = "consumeBroadcastEnable")]
    consume_broadcast_enable: Option<bool>,
    /// Mark the group as consuming in order [default: false]
    #[arg(short = 'o', long = "consumeMessageOrderly")]
    consume_message_orderly: Option<bool>,
    /// Number of queues of the group's retry topic [default: 1]
    #[arg(short = 'q', long = "retryQueueNums")]
    retry_queue_nums: Option<i32>,
    /// Maximum number of retries before a message moves to the dead-letter queue [default: 16]
    #[arg(short = 'r', long = "retryMaxTimes")]
    retry_max_times: Option<i32>,
    /// Retry policy as JSON, for example {"type":"CUSTOMIZED","customizedRetryPolicy":{"next":[1000,5000]}}
    #[arg(short = 'p', long = "groupRetryPolicy")]
    group_retry_policy: Option<String>,
    /// ID of the broker that the group consumes from [default: 0, the master]
    #[arg(short = 'i', long = "brokerId")]
    broker_id: Option<i64>,
    /// ID of the broker that lagging consumers are redirected to [default: 1]
    #[arg(short = 'w', long = "whichBrokerWhenConsumeSlowly")]
    which_broker_when_consume_slowly: Option<i64>,
    /// Notify the group's consumers when a consumer joins or leaves [default: true]
    #[arg(short = 'a', long = "notifyConsumerIdsChanged")]
    notify_consumer_ids_changed: Option<bool>,
    /// Attribute changes, comma-separated: +key=value sets one, -key removes one
    #[arg(long = "attributes", allow_hyphen_values = true)]
    attributes: Option<String>,
    #[command(flatten)]
    mode: DryRun,
}

impl UpdateSubGroup {
    pub(super) async fn run(self, session: &Session, out: &mut Output<'_>) -> Result<()> {
        let patch = self.patch(out)?;
        let attributes = patch.attributes.clone().unwrap_or_default();
        // Those of Apache RocketMQ's command.
        let defaults = SubscriptionGroupConfig {
            consume_broadcast_enable: false,
            consume_from_min_enable: false,
            ..SubscriptionGroupConfig::new(Group::new(&patch.name))
        };
        let change = Change::ConsumerGroup(Box::new(Put { patch, defaults, presence: Presence::Any }));
        let plan = Plan::of(session, self.target.scope(session, out).await?, change).await?;
        let report = async |updated: &[String], out: &mut Output<'_>| {
            let Some(Operation::PutConsumerGroup(config)) = plan.steps.first().map(|step| &step.operation)
            else {
                return Ok(());
            };
            let config = SubscriptionGroupConfig { attributes, ..(**config).clone() };
            for address in updated {
                out.line(format_args!("create subscription group to {address} success."))?;
            }
            out.line(describe(&config))?;
            out.json(&json!({ "group": config, "updated": updated }))
        };
        // Only `-o false` reorders, and it says so.
        self.mode.apply(session, (&plan, &[Some(Danger::Reorder)]), out, no_count(), report).await
    }

    fn patch(&self, out: &mut Output<'_>) -> Result<GroupPatch> {
        let policy =
            self.group_retry_policy.as_deref().map(|text| json_input::parse(text, "--groupRetryPolicy", out));
        Ok(GroupPatch {
            name: self.group.trim().to_owned(),
            attributes: self.attributes.as_deref().map(parse_attributes).transpose()?,
            broker_id: self.broker_id,
            consume_broadcast_enable: self.consume_broadcast_enable,
            consume_enable: self.consume_enable,
            consume_from_min_enable: self.consume_from_min_enable,
            consume_message_orderly: self.consume_message_orderly,
            group_retry_policy: policy.transpose()?,
            notify_consumer_ids_changed_enable: self.notify_consumer_ids_changed,
            retry_max_times: self.retry_max_times,
            retry_queue_nums: self.retry_queue_nums,
            which_broker_when_consume_slowly: self.which_broker_when_consume_slowly,
            ..GroupPatch::default()
        })
    }
}

/// Writes a group as Java's `SubscriptionGroupConfig.toString`.
fn describe(config: &SubscriptionGroupConfig) -> String {
    let fields = fields(config).map(|(name, value)| format!("{name}={}", value.as_deref().unwrap_or("null")));
    format!("SubscriptionGroupConfig{{{}}}", fields.join(", "))
}

/// Returns the fields of a group in the order and the notation of Java's `SubscriptionGroupConfig`.
fn fields(config: &SubscriptionGroupConfig) -> [(&'static str, Option<String>); 15] {
    let or_null = |text: Option<String>| text.unwrap_or_else(|| "null".into());
    let policy = config.group_retry_policy.as_ref().map(|policy| {
        let exponential = policy.exponential_retry_policy.as_ref().map(|growing| {
            let ExponentialRetryPolicy { initial, max, multiplier } = growing;
            format!("ExponentialRetryPolicy{{initial={initial}, max={max}, multiplier={multiplier}}}")
        });
        let customized = policy.customized_retry_policy.as_ref();
        let customized = customized.map(|given| format!("CustomizedRetryPolicy{{next={:?}}}", given.next));
        format!(
            "GroupRetryPolicy{{type={}, exponentialRetryPolicy={}, customizedRetryPolicy={}}}",
            policy.kind,
            or_null(exponential),
            or_null(customized)
        )
    });
    let text = |value: &dyn std::fmt::Display| Some(value.to_string());
    let subscriptions = config.subscription_data_set.as_ref().map(|set| json!(set).to_string());
    [
        ("groupName", text(&config.group_name)),
        ("consumeEnable", text(&config.consume_enable)),
        ("consumeFromMinEnable", text(&config.consume_from_min_enable)),
        ("consumeBroadcastEnable", text(&config.consume_broadcast_enable)),
        ("consumeMessageOrderly", text(&config.consume_message_orderly)),
        ("retryQueueNums", text(&config.retry_queue_nums)),
        ("retryMaxTimes", text(&config.retry_max_times)),
        ("groupRetryPolicy", policy),
        ("brokerId", text(&config.broker_id)),
        ("whichBrokerWhenConsumeSlowly", text(&config.which_broker_when_consume_slowly)),
        ("notifyConsumerIdsChangedEnable", text(&config.notify_consumer_ids_changed_enable)),
        ("groupSysFlag", text(&config.group_sys_flag)),
        ("consumeTimeoutMinute", text(&config.consume_timeout_minute)),
        ("subscriptionDataSet", subscriptions),
        ("attributes", Some(java_map(&config.attributes))),
    ]
}

/// Options of `deleteSubGroup`.
#[derive(Debug, clap::Args)]
pub(super) struct DeleteSubGroup {
    #[command(flatten)]
    target: Where,
    /// Consumer group name
    #[arg(short = 'g', long = "groupName")]
    group: String,
    /// Also delete the group's consumer offsets [default: false]
    #[arg(short = 'r', long = "removeOffset")]
    remove_offset: Option<bool>,
    #[command(flatten)]
    loss: AllowLoss,
    #[command(flatten)]
    mode: DryRun,
}

impl DeleteSubGroup {
    pub(super) async fn run(self, session: &Session, out: &mut Output<'_>) -> Result<()> {
        let group = Group::new(self.group.trim());
        let clean_offset = self.remove_offset.unwrap_or(false);
        let change = Change::DeleteConsumerGroup { group: group.clone(), clean_offsets: clean_offset };
        let plan = Plan::of(session, self.target.scope(session, out).await?, change).await?;
        let (masters, cluster) = (plan.scope.masters(), plan.scope.cluster());
        let count = async {
            let (mut offsets, mut messages) = (0, json!({}));
            for address in masters.iter().filter(|_| clean_offset) {
                offsets += consume_stats_in(session, &only(address), &group, None).await?.offset_table.len();
            }
            let mut lines = vec![match clean_offset {
                true => format!("deletes group {group} with its offsets in {offsets} queues"),
                false => format!("deletes group {group}, and keeps its offsets"),
            }];
            for topic in [Topic::retry_of(&group), Topic::dlq_of(&group)].iter().filter(|_| cluster.is_some())
            {
                if let Some(count) = topic::count_messages(session, &masters, topic).await? {
                    lines.push(format!("deletes topic {topic} with {count} messages"));
                    messages[topic.as_str()] = count.into();
                }
            }
            Ok(Effect {
                lines,
                document: json!({ "group": group, "offsets": offsets, "messages": messages }),
            })
        };
        let report = async |deleted: &[String], out: &mut Output<'_>| {
            let place = cluster.map(|cluster| format!(" in cluster [{cluster}]")).unwrap_or_default();
            for address in deleted {
                out.line(format_args!(
                    "delete subscription group [{group}] from broker [{address}]{place} success."
                ))?;
            }
            out.json(&json!({ "group": group, "deletedFrom": deleted }))
        };
        self.mode.apply(session, (&plan, &[self.loss.danger()]), out, Box::pin(count), report).await
    }
}

/// Options of `getConsumerConfig`.
#[derive(Debug, clap::Args)]
pub(super) struct GetConsumerConfig {
    /// Consumer group name
    #[arg(short = 'g', long = "groupName")]
    group: String,
}

impl GetConsumerConfig {
    pub(super) async fn run(self, session: &Session, out: &mut Output<'_>) -> Result<()> {
        let group = Group::new(self.group.trim());
        let mut found = Vec::new();
        for (name, brokers) in session.known_groups().await?.broker_addr_table {
            let all = out.or_problem(group::configs(session, &brokers).await);
            let Some(config) = all.and_then(|mut all| all.remove(&group)) else {
                continue;
            };
            out.line(format_args!("{0}{1}:{name}{0}", "=".repeat(29), brokers.cluster))?;
            for (field, value) in fields(&config) {
                out.line(format_args!("{field:<40}=  {}", value.unwrap_or_default()))?;
            }
            found.push(json!({ "clusterName": brokers.cluster, "brokerName": name, "config": config }));
        }
        if found.is_empty() && out.all_well() {
            bail!("consumer group {group} does not exist on any broker; create it with updateSubGroup");
        }
        out.json(&found)
    }
}

/// Options of `updateSubGroupList`.
#[derive(Debug, clap::Args)]
pub(super) struct UpdateSubGroupList {
    #[command(flatten)]
    target: Where,
    /// File with a JSON array of consumer group configurations; field names as in subscriptionGroup.json, and an omitted field keeps its value
    #[arg(short = 'f', long = "filename")]
    file: PathBuf,
    #[command(flatten)]
    reorder: AllowReorder,
    #[command(flatten)]
    mode: DryRun,
}

impl UpdateSubGroupList {
    pub(super) async fn run(self, session: &Session, out: &mut Output<'_>) -> Result<()> {
        let patches: Vec<GroupPatch> = json_input::read(&self.file, out)?;
        if let Some(at) = patches.iter().position(|patch| patch.name.is_empty()) {
            bail!("{}: entry {} has no groupName", self.file.display(), at + 1);
        }
        let count = patches.len();
        let placed = |patch: GroupPatch| Placed {
            broker_names: patch.broker_names.clone(),
            change: patch.put(Presence::Any),
        };
        let scope = self.target.scope(session, out).await?;
        let plan =
            Plan::new(session, scope, patches.into_iter().map(placed).collect()).await?.without_unchanged();
        let what = if self.target.broker.is_some() { "group" } else { "subscription group" };
        let report = async |done: &[String], out: &mut Output<'_>| {
            let updated = plan.settled(done);
            for address in &updated {
                out.line(format_args!(
                    "submit batch of {what} config to {address} success, please check the result later."
                ))?;
            }
            out.json(&json!({ "groups": count, "updated": updated }))
        };
        self.mode.apply(session, (&plan, &[self.reorder.danger()]), out, no_count(), report).await
    }
}

/// Options of `setConsumeMode`.
#[derive(Debug, clap::Args)]
pub(super) struct SetConsumeMode {
    #[command(flatten)]
    target: Where,
    /// Topic name
    #[arg(short = 't', long = "topicName")]
    topic: String,
    /// Consumer group name
    #[arg(short = 'g', long = "groupName")]
    group: String,
    /// How the group's push consumers fetch messages; DEFAULT deletes the setting
    #[arg(short = 'm', long = "mode", ignore_case = true, value_parser = ["PULL", "POP", "DEFAULT"])]
    mode: String,
    /// In POP mode, the number of other consumers whose queues a consumer also reads; 0 shares all queues
    #[arg(short = 'q', long = "popShareQueueNum", default_value_t = 0, allow_negative_numbers = true)]
    share: i32,
}

impl SetConsumeMode {
    pub(super) async fn run(self, session: &Session, out: &mut Output<'_>) -> Result<()> {
        let is_pop = self.mode.eq_ignore_ascii_case("POP");
        let body = SetMessageRequestModeRequestBody {
            consumer_group: Group::new(self.group.trim()),
            mode: if is_pop { MessageRequestMode::Pop } else { MessageRequestMode::Pull },
            pop_share_queue_num: self.share,
            topic: Topic::new(self.topic.trim()),
        };
        let request = match self.mode.eq_ignore_ascii_case("DEFAULT") {
            true => request::delete_message_request_mode(&body),
            false => request::set_message_request_mode(&body),
        };
        let masters = self.target.masters(session, out).await?;
        let updated = session.ask_all(&masters, &request, out).await;
        for address in &updated {
            out.line(format_args!("set consume mode to {address} success."))?;
        }
        let (topic, group, mode, share) =
            (&body.topic, &body.consumer_group, self.mode.to_ascii_uppercase(), self.share);
        out.line(format_args!(
            "topic[{topic}] group[{group}] consume mode[{mode}] popShareQueueNum[{share}]"
        ))?;
        out.json(&json!({ "topic": topic, "group": group, "mode": mode, "popShareQueueNum": share, "updated": updated }))
    }
}
