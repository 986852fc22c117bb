//! Commands that only name servers serve.

use std::collections::BTreeMap;

use anyhow::Result;
use quorate_client::{Request, request};
use quorate_config::{NamesrvConfig, properties};
use quorate_protocol::remoting::header::{
    BrokerNameRequestHeader, KvConfigRequestHeader, PutKvConfigRequestHeader,
};
use serde_json::json;

use super::broker::print_settings;
use crate::client::Session;
use crate::ops::broker::{name_server_settings, warn_of_restart};
use crate::program::Output;

/// Options of `updateKvConfig`.
#[derive(Debug, clap::Args)]
pub(super) struct UpdateKvConfig {
    /// Key-value namespace
    #[arg(short = 's', long = "namespace")]
    namespace: String,
    /// Key within the namespace
    #[arg(short = 'k', long = "key")]
    key: String,
    /// New value
    #[arg(short = 'v', long = "value", allow_hyphen_values = true)]
    value: String,
}

impl UpdateKvConfig {
    pub(super) async fn run(self, session: &Session, out: &mut Output<'_>) -> Result<()> {
        let (namespace, key, value) = (self.namespace.clone(), self.key.clone(), self.value.clone());
        let request = request::put_kv_config(&PutKvConfigRequestHeader { namespace, key, value });
        let updated = session.ask_all_name_servers(&request, out).await?;
        if out.all_well() {
            out.line("create or update kv config to namespace success.")?;
        }
        out.json(&json!({
            "namespace": self.namespace, "key": self.key, "value": self.value, "updated": updated
        }))
    }
}

/// Options of `deleteKvConfig`.
#[derive(Debug, clap::Args)]
pub(super) struct DeleteKvConfig {
    /// Key-value namespace
    #[arg(short = 's', long = "namespace")]
    namespace: String,
    /// Key within the namespace
    #[arg(short = 'k', long = "key")]
    key: String,
}

impl DeleteKvConfig {
    pub(super) async fn run(self, session: &Session, out: &mut Output<'_>) -> Result<()> {
        let header = KvConfigRequestHeader { namespace: self.namespace.clone(), key: self.key.clone() };
        let request = request::delete_kv_config(&header);
        let deleted = session.ask_all_name_servers(&request, out).await?;
        if out.all_well() {
            out.line("delete kv config from namespace success.")?;
        }
        out.json(&json!({ "namespace": self.namespace, "key": self.key, "deletedFrom": deleted }))
    }
}

/// Options of `wipeWritePerm` and `addWritePerm`.
#[derive(Debug, clap::Args)]
pub(super) struct WritePerm {
    /// Name of the broker group (its brokerName)
    #[arg(short = 'b', long = "brokerName")]
    broker_name: String,
}

impl WritePerm {
    pub(super) async fn wipe(self, session: &Session, out: &mut Output<'_>) -> Result<()> {
        change_perm(session, out, "wipe", request::wipe_write_perm_of_broker, &self.broker_name).await
    }

    pub(super) async fn add(self, session: &Session, out: &mut Output<'_>) -> Result<()> {
        change_perm(session, out, "add", request::add_write_perm_of_broker, &self.broker_name).await
    }
}

async fn change_perm(
    session: &Session,
    out: &mut Output<'_>,
    verb: &str,
    request: fn(&BrokerNameRequestHeader) -> Request<i32>,
    broker: &str,
) -> Result<()> {
    let request = request(&BrokerNameRequestHeader { broker_name: broker.to_owned() });
    let mut topics = BTreeMap::new();
    for address in session.name_servers()? {
        let what = format!("{verb} write perm of broker[{broker}] in name server[{address}]");
        match session.ask(address, request.clone()).await {
            Ok(number) => {
                out.line(format_args!("{what} OK, {number}"))?;
                if number == 0 {
                    out.problem(&anyhow::anyhow!(
                        "{address} has no topic of a broker group \"{broker}\", so nothing changed; -b takes a brokerName from mqadmin clusterList"
                    ));
                }
                topics.insert(address, number);
            }
            Err(error) => {
                out.line(format_args!("{what} Failed"))?;
                out.problem(&error);
            }
        }
    }
    out.json(&json!({ "brokerName": broker, "topicCount": topics }))
}

/// Options of `getNamesrvConfig`.
#[derive(Debug, clap::Args)]
pub(super) struct GetNamesrvConfig {}

impl GetNamesrvConfig {
    pub(super) async fn run(self, session: &Session, out: &mut Output<'_>) -> Result<()> {
        let mut all = BTreeMap::new();
        for address in session.name_servers()? {
            match name_server_settings(session, address).await {
                Ok(items) => {
                    out.line(format_args!("============{address}============"))?;
                    print_settings(&items, out)?;
                    all.insert(address, items);
                }
                Err(error) => out.problem(&error),
            }
        }
        out.json(&all)
    }
}

/// Options of `updateNamesrvConfig`.
#[derive(Debug, clap::Args)]
pub(super) struct UpdateNamesrvConfig {
    /// Configuration key
    #[arg(short = 'k', long = "key")]
    key: String,
    /// New value
    #[arg(short = 'v', long = "value", allow_hyphen_values = true)]
    value: String,
}

impl UpdateNamesrvConfig {
    pub(super) async fn run(self, session: &Session, out: &mut Output<'_>) -> Result<()> {
        let (key, value) = (self.key.trim(), self.value.trim());
        let text = properties::escape(key, value);
        let request = request::update_namesrv_config(format!("{text}\n"));
        let updated = session.ask_all_name_servers(&request, out).await?;
        if !updated.is_empty() {
            out.line(format_args!("update name server config success![{}]", updated.join(", ")))?;
            out.line(format_args!("{key} : {value}"))?;
            warn_of_restart::<NamesrvConfig>(key, out);
        }
        out.json(&json!({ "key": key, "value": value, "updated": updated }))
    }
}
