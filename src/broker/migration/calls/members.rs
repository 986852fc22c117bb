//! Reads and changes the settings of the source's brokers.

use std::ops::Deref;
use std::time::Duration;

use futures_util::future::join_all;
use quorate_base::model::Group;
use quorate_base::model::migration::Migration;
use quorate_client::{Peer, request};
use quorate_config::source::Reported;
use quorate_protocol::remoting::body::TopicTable;
use quorate_protocol::remoting::header::GetConsumerListByGroupRequestHeader;
use quorate_protocol::remoting::signature::Credentials;
use quorate_protocol::remoting::{Client, ClientSecurity, version};
use quorate_protocol::tls::Connector;

use crate::context::Context;
use crate::migration::credentials;
use crate::slave::master_at;

const READ_TIMEOUT: Duration = Duration::from_secs(3);
/// The broker saves its settings, and may register, before it responds.
const UPDATE_TIMEOUT: Duration = Duration::from_secs(15);

/// A broker that has reported its settings.
#[derive(Debug, Clone)]
pub(crate) struct Member {
    pub(crate) address: String,
    reported: Reported,
    version: i32,
}

impl Deref for Member {
    type Target = Reported;

    fn deref(&self) -> &Reported {
        &self.reported
    }
}

impl Member {
    pub(crate) async fn read(client: &Client, address: &str) -> Result<Self, String> {
        let response = Peer::new(client, address, READ_TIMEOUT).call(request::get_broker_config()).await?;
        let version = response.frame.version;
        Ok(Self {
            address: address.to_owned(),
            reported: Reported::new(&response.value()?.text, version),
            version,
        })
    }

    /// DLedger and the controller update both keys at each election.
    pub(crate) fn is_master(&self) -> bool {
        self.get("brokerId") == "0" && self.get("brokerRole") != "SLAVE"
    }

    pub(crate) fn is_electable(&self) -> bool {
        self.is_on("enableControllerMode") || self.is_on("enableDLegerCommitLog")
    }

    pub(crate) fn is_quorate(&self) -> bool {
        self.release.is_none()
    }

    pub(crate) fn is_raft_replica(&self) -> bool {
        self.is_quorate() && self.is_electable()
    }

    pub(crate) fn accepts_proxy(&self) -> bool {
        self.version >= version::V5_3_1
    }

    pub(crate) fn registered_address(&self) -> String {
        match self.get("advertisedAddress") {
            "" => format!("{}:{}", self.get("brokerIP1"), self.get("listenPort")),
            advertised => advertised.to_owned(),
        }
    }

    pub(crate) fn ha_address(&self) -> String {
        format!("{}:{}", self.get("brokerIP2"), self.get("haListenPort"))
    }

    pub(crate) async fn update(&self, client: &Client, changes: Vec<(String, String)>) -> Result<(), String> {
        if changes.is_empty() {
            return Ok(());
        }
        let lines = Vec::from_iter(changes.iter().map(|(key, value)| format!("{key}={value}")));
        let request = request::update_broker_config(lines.join("\n"));
        Ok(Peer::new(client, &self.address, UPDATE_TIMEOUT).ask(request).await?)
    }

    pub(crate) async fn topics(&self, client: &Client) -> Result<TopicTable, String> {
        Ok(master_at(client, &self.address).topics().await?)
    }

    /// Returns the client IDs of a consumer group's members.
    pub(crate) async fn consumers(&self, client: &Client, group: &Group) -> Result<Vec<String>, String> {
        let request = request::get_consumer_list_by_group(&GetConsumerListByGroupRequestHeader {
            consumer_group: group.clone(),
        });
        let response = Peer::new(client, &self.address, READ_TIMEOUT).call(request).await?;
        // A group without members gets an error.
        Ok(response.value().map(|body| body.consumer_id_list).unwrap_or_default())
    }

    /// Returns for how long the current append has held the lock of the log.
    pub(crate) async fn append_time(&self, client: &Client) -> Result<Duration, String> {
        let info = master_at(client, &self.address).ask(request::get_broker_runtime_info()).await?;
        let ms = info.table.get("pageCacheLockTimeMills").and_then(|ms| ms.parse().ok());
        Ok(Duration::from_millis(ms.unwrap_or(0)))
    }
}

/// The brokers of the source at one moment.
#[derive(Debug, Default)]
pub(crate) struct Members {
    pub(crate) running: Vec<Member>,
    /// Why each of the others did not report its settings.
    pub(crate) errors: Vec<String>,
}

impl Members {
    /// Omits an address that another broker has taken over.
    pub(crate) async fn read(context: &Context, client: &Client, addresses: Vec<String>) -> Self {
        let reads = Vec::from_iter(addresses.iter().map(|address| Member::read(client, address)));
        let (mut members, config) = (Self::default(), context.config());
        for read in join_all(reads).await {
            match read {
                Ok(member) if member.is_raft_replica() || member.get("brokerName") != config.broker_name => {}
                Ok(member) => members.running.push(member),
                Err(error) => members.errors.push(error),
            }
        }
        members
    }

    pub(crate) fn addresses(&self) -> Vec<String> {
        self.running.iter().map(|member| member.address.clone()).collect()
    }

    pub(crate) fn master(&self) -> Result<&Member, String> {
        let mut masters = self.running.iter().filter(|member| member.is_master());
        match (masters.next(), masters.next(), self.errors.first()) {
            (Some(master), None, _) => Ok(master),
            (Some(one), Some(other), _) => {
                Err(format!("both {} and {} are masters of the source; stop one", one.address, other.address))
            }
            (None, _, Some(error)) => Err(format!("no master of the source responds: {error}")),
            (None, _, None) => Err("the source has no master; start it, or wait for its election".into()),
        }
    }
}

/// Returns how the group connects to the source.
pub(crate) fn security(context: &Context, migration: &Migration) -> Result<ClientSecurity, String> {
    let mut security = context.outgoing.clone();
    if let Some(user) = credentials::user(context, migration)? {
        security.credentials = Some(Credentials::new(&user.name, &user.password));
    }
    if migration.uses_tls && security.tls.is_none() {
        let connector = Connector::new(context.config().tls(), &context.disk);
        security.tls = Some(connector.map_err(|error| error.to_string())?);
    }
    Ok(security)
}
