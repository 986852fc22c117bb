//! The runtime statistics and the configuration of brokers.

use std::collections::BTreeMap;

use anyhow::{Result, anyhow};
use quorate_client::{Request, request, response};
use quorate_config::{BrokerConfig, Settings, is_shared, properties};
use quorate_protocol::remoting::ResponseCode;
use quorate_protocol::remoting::body::{BrokerData, GroupState, KvTable, WITHOUT_ORDER};

use crate::client::{Problems, Session, is_refused, master, only};

/// Returns a broker's runtime statistics.
pub(crate) async fn runtime_info(session: &Session, address: &str) -> Result<KvTable> {
    session.ask(address, request::get_broker_runtime_info()).await
}

/// Returns the state of a broker group, which is empty for Apache RocketMQ and older releases. It may lack `consumed_in_order`.
pub(crate) async fn group_state(session: &Session, brokers: &BrokerData) -> Result<GroupState> {
    read_state(session, brokers, &request::get_group_state().with_field(WITHOUT_ORDER, "true")).await
}

/// Like [`group_state`], with `consumed_in_order`.
pub(crate) async fn group_state_with_order(session: &Session, brokers: &BrokerData) -> Result<GroupState> {
    read_state(session, brokers, &request::get_group_state()).await
}

async fn read_state(
    session: &Session,
    brokers: &BrokerData,
    request: &Request<GroupState>,
) -> Result<GroupState> {
    match session.read_group(brokers, request).await {
        Err(error) if is_refused(&error, ResponseCode::RequestCodeNotSupported) => Ok(GroupState::default()),
        state => state,
    }
}

/// Adds the remedy to the error of a broker that does not know a request.
pub(super) fn needs_upgrade(error: anyhow::Error, action: &str) -> anyhow::Error {
    if is_refused(&error, ResponseCode::RequestCodeNotSupported) {
        return error.context(format!("the broker cannot {action}; upgrade it"));
    }
    error
}

/// Returns the configuration of a broker.
pub(crate) async fn settings(session: &Session, address: &str) -> Result<BTreeMap<String, String>> {
    parse_settings(address, &session.ask(address, request::get_broker_config()).await?)
}

pub(crate) async fn name_server_settings(
    session: &Session,
    address: &str,
) -> Result<BTreeMap<String, String>> {
    parse_settings(address, &session.ask(address, request::get_namesrv_config()).await?)
}

fn parse_settings(address: &str, settings: &response::Settings) -> Result<BTreeMap<String, String>> {
    let text = properties::decode(&settings.bytes);
    let items =
        properties::parse(&text).map_err(|error| anyhow!("parse the configuration of {address}: {error}"))?;
    Ok(items.into_iter().map(|item| (item.key, item.value)).collect())
}

/// The brokers whose configuration is changed.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Brokers<'a> {
    /// The broker at this address.
    One(&'a str),
    /// The masters of a cluster, and every Raft replica that needs the change.
    Cluster { name: &'a str, with_slaves: bool },
}

/// Sets a configuration key, and returns the brokers that accepted the change.
pub(crate) async fn update_config(
    session: &Session,
    brokers: Brokers<'_>,
    key: &str,
    value: &str,
    problems: &mut Problems,
) -> Result<Vec<String>> {
    let addresses = addresses(session, brokers, key, problems).await?;
    let text = properties::escape(key, value);
    let request = request::update_broker_config(format!("{text}\n"));
    let updated = session.ask_all(&addresses, &request, problems).await;
    if !updated.is_empty() && BrokerConfig::ADDRESS_KEYS.contains(&key) {
        problems.notice(format_args!(
            "a broker without Raft advertises the new {key} at once; otherwise it takes effect only after a restart"
        ));
    } else if !updated.is_empty() {
        warn_of_restart::<BrokerConfig>(key, problems);
    }
    Ok(updated)
}

/// Returns the brokers to update, and reports the members of their groups that will keep the old value.
async fn addresses(
    session: &Session,
    brokers: Brokers<'_>,
    key: &str,
    problems: &mut Problems,
) -> Result<Vec<String>> {
    let is_replicated = is_shared::<BrokerConfig>(key);
    let (cluster, with_slaves) = match brokers {
        Brokers::Cluster { name, with_slaves } => (name, with_slaves),
        Brokers::One(address) => {
            if !is_replicated && session.replicas(&only(address)).await.is_raft {
                problems.notice(format_args!(
                    "{key} is a per-replica setting, so this changes only {address}; use -c to update all replicas"
                ));
            }
            return Ok(vec![address.to_owned()]);
        }
    };
    let mut addresses = Vec::new();
    for group in session.groups_of(cluster).await? {
        let replicas = session.replicas(&group).await;
        if (replicas.is_raft && !is_replicated) || with_slaves {
            addresses.extend(replicas.addresses);
            // A Raft replica adopts a replicated setting when it returns.
            for error in replicas.absent.into_iter().filter(|_| !(replicas.is_raft && is_replicated)) {
                problems.problem(&error.context(format!("a replica keeps the old value of {key}")));
            }
            continue;
        }
        let Some(master) = problems.or_problem(master(&group)) else { continue };
        addresses.push(master.to_owned());
        let slaves: Vec<_> = group.broker_addrs.range(1..).map(|(_, address)| address.as_str()).collect();
        if !replicas.is_raft && !slaves.is_empty() {
            problems.notice(format_args!(
                "slaves were not updated: {}; use -a true to include them",
                slaves.join(", ")
            ));
        }
    }
    Ok(addresses)
}

/// Warns if the server reads `key` only at startup.
pub(crate) fn warn_of_restart<T: Settings>(key: &str, problems: &mut Problems) {
    if T::AT_START.contains(&key) {
        problems.notice(format_args!(
            "{key} takes effect only after a restart; until then the old value applies"
        ));
    }
}
