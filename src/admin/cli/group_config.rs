//! `getConsumerConfig`, `updateSubGroupList`, `setConsumeMode`.

use std::path::PathBuf;

use anyhow::{Result, bail};
use quorate_base::model::{Group, SubscriptionGroupConfig, Topic};
use quorate_client::request;
use quorate_protocol::remoting::body::{
    MessageRequestMode, SetMessageRequestModeRequestBody, SubscriptionGroupList,
};
use serde_json::json;

use super::group::fields;
use super::json_input;
use super::options::Where;
use super::topic::sign_attributes;
use crate::client::Session;
use crate::ops::group;
use crate::program::Output;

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
    /// File with a JSON array of consumer group configurations; field names as in subscriptionGroup.json
    #[arg(short = 'f', long = "filename")]
    file: PathBuf,
}

impl UpdateSubGroupList {
    pub(super) async fn run(self, session: &Session, out: &mut Output<'_>) -> Result<()> {
        let mut group_config_list: Vec<SubscriptionGroupConfig> = json_input::read(&self.file, out)?;
        group_config_list.iter_mut().for_each(|config| sign_attributes(&mut config.attributes));
        if let Some(at) = group_config_list.iter().position(|config| config.group_name.as_str().is_empty()) {
            bail!("{}: entry {} has no groupName", self.file.display(), at + 1);
        }
        let count = group_config_list.len();
        let request =
            request::update_and_create_subscriptiongroup_list(&SubscriptionGroupList { group_config_list });
        let masters = self.target.masters(session, out).await?;
        let updated = session.ask_all(&masters, &request, out).await;
        let what = if self.target.broker.is_some() { "group" } else { "subscription group" };
        for address in &updated {
            out.line(format_args!(
                "submit batch of {what} config to {address} success, please check the result later."
            ))?;
        }
        out.json(&json!({ "groups": count, "updated": updated }))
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
