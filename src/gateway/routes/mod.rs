//! The gateway as a name server: forwards requests, combines the responses and replaces their broker addresses.

mod cache;
mod file;

use std::collections::HashMap;
use std::net::IpAddr;
use std::path::PathBuf;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use cache::{Cache, Lookup};
use file::RoutesFile;
use quorate_base::env::{lock, spawn};
use quorate_protocol::remoting::body::{BrokerData, ClusterInfo, TopicList, TopicRouteData};
use quorate_protocol::remoting::json::{self, Style};
use quorate_protocol::remoting::{
    Answer, Client, Command, Connection, RequestCode, ResponseCode, Service, version,
};
use tokio::task::JoinHandle;
use tokio::time::Instant;
use tracing::warn;

use super::context::Context;
use super::directory::Directory;
use super::name_servers::is_success;
use super::view::LEADER_ID;

/// How long a lookup waits for the first contact with its groups.
const CONTACT_WAIT: Duration = Duration::from_millis(200);

#[derive(Debug, Clone)]
pub(super) struct Routes {
    context: Arc<Context>,
    directory: Arc<Directory>,
    /// By connection id. Name servers tie a broker's registration to its connection, so each broker gets its own.
    registrants: Arc<Mutex<HashMap<u64, Client>>>,
    cache: Arc<Mutex<Cache>>,
}

impl Service for Routes {
    async fn call(&self, connection: &Connection, mut request: Command) -> Answer {
        use RequestCode::{BrokerHeartbeat, QueryDataVersion, RegisterBroker, UnregisterBroker};
        // A name server sees only this gateway's address, which it may trust. A lookup is open, and its fields are its key in the cache.
        let client = connection.peer().ip();
        if !client.is_loopback() && !is_cached(request.request_code()) {
            request.relay_for(client);
        }
        let is_registration = matches!(
            request.request_code(),
            Some(RegisterBroker | UnregisterBroker | QueryDataVersion | BrokerHeartbeat)
        );
        let is_tls = connection.is_tls();
        let registrant = is_registration.then(|| {
            let mut registrants = lock(&self.registrants);
            registrants
                .entry(connection.id())
                .or_insert_with(|| self.context.security.relay_client(is_tls))
                .clone()
        });
        let (routes, local) = (self.clone(), connection.local().ip());
        let broker = (request.request_code() == Some(RegisterBroker)).then(|| connection.clone());
        Answer::later(async move {
            let response = routes.respond(request, registrant, is_tls, local).await.unwrap_or_else(|error| {
                Command::response(ResponseCode::SystemError).with_remark(format!("gateway: {error}"))
            });
            if let Some(broker) = broker.filter(|_| is_success(&response)) {
                broker.mark_authenticated();
            }
            response
        })
    }

    fn closed(&self, connection: &Connection) {
        lock(&self.registrants).remove(&connection.id());
    }
}

fn is_cached(code: Option<RequestCode>) -> bool {
    matches!(code, Some(RequestCode::GetRouteinfoByTopic | RequestCode::GetBrokerClusterInfo))
}

impl Routes {
    pub(super) fn new(context: Arc<Context>, directory: Arc<Directory>) -> Self {
        Self { context, directory, registrants: Arc::default(), cache: Arc::default() }
    }

    /// Loads `--routes-file`, and returns the task that updates it. An unusable file is not overwritten, and stops no client.
    pub(super) fn persist(&self, path: PathBuf) -> Option<JoinHandle<()>> {
        let Self { context, directory, cache, .. } = self.clone();
        let file = RoutesFile { path, context, directory, cache };
        if let Err(error) = file.load() {
            warn!(path = ?file.path, %error, "cannot use --routes-file; correct the path or delete the file, and restart");
            return None;
        }
        Some(spawn(file.keep_saving()))
    }

    async fn respond(
        &self,
        mut request: Command,
        registrant: Option<Client>,
        is_tls: bool,
        local: IpAddr,
    ) -> Result<Command, String> {
        use RequestCode as Code;
        request.clear_oneway();
        let (code, name_servers) = (request.request_code(), &self.context.name_servers);
        let client = registrant.as_ref().unwrap_or(name_servers.client(is_tls));
        let is_update = matches!(
            code,
            Some(
                Code::PutKvConfig
                    | Code::DeleteKvConfig
                    | Code::WipeWritePermOfBroker
                    | Code::AddWritePermOfBroker
                    | Code::DeleteTopicInNamesrv
                    | Code::RegisterTopicInNamesrv
                    | Code::AssignName
                    | Code::ForgetName
                    | Code::SyncKvConfig
                    | Code::UpdateNamesrvConfig,
            )
        );
        if is_update || registrant.is_some() {
            let response = name_servers.write(&request, client).await;
            return response.map_err(|error| format!("a name server did not respond: {error}"));
        }
        let lookup = is_cached(code).then(|| Lookup::new(&request, is_tls));
        let cached = lookup.as_ref().and_then(|lookup| lock(&self.cache).get(lookup));
        let (mut responses, lookup) =
            match (name_servers.read(&request, client, cached.is_some()).await, cached) {
                (Ok(responses), _) => (responses, lookup),
                (Err(_), Some(body)) => {
                    (vec![Command::response(ResponseCode::Success).with_body(body)], None)
                }
                (Err(error), None) => return Err(error),
            };
        if !is_success(&responses[0]) {
            lookup.inspect(|lookup| lock(&self.cache).reject(lookup));
            return Ok(responses.swap_remove(0));
        }
        let body = match code {
            Some(Code::GetRouteinfoByTopic) => {
                let mut route: TopicRouteData = self.directory.merge(&responses)?;
                if let Some(lookup) = lookup {
                    lock(&self.cache).insert(lookup, json::to_vec(&route).into());
                    self.record(&route).await?;
                }
                self.rewrite(&mut route, local).await?;
                let is_standard = request.ext_fields.is_true("acceptStandardJsonOnly")
                    || request.version >= version::V4_9_4;
                json::to_vec_styled(&route, if is_standard { Style::Standard } else { Style::Compact })
            }
            Some(Code::GetBrokerClusterInfo) => {
                let mut info: ClusterInfo = self.directory.merge(&responses)?;
                if let Some(lookup) = lookup {
                    lock(&self.cache).insert(lookup, json::to_vec(&info).into());
                    self.directory.record(info.broker_addr_table.values());
                }
                self.replace(info.broker_addr_table.values_mut(), local).await?;
                json::to_vec(&info)
            }
            Some(Code::GetSystemTopicListFromNs) => {
                let mut list: TopicList = self.directory.merge(&responses)?;
                // The list names all groups, and the client asks any one broker for further topics.
                let mut names = list.topic_list.iter();
                let address = names.find_map(|name| self.address(name.as_str(), LEADER_ID, local).ok());
                list.broker_addr = list.broker_addr.and(address);
                json::to_vec(&list)
            }
            Some(
                Code::GetAllTopicListFromNameserver
                | Code::GetTopicsByCluster
                | Code::GetUnitTopicList
                | Code::GetHasUnitSubTopicList
                | Code::GetHasUnitSubUnunitTopicList,
            ) => json::to_vec(&self.directory.merge::<TopicList>(&responses)?),
            _ => return Ok(responses.swap_remove(0)),
        };
        Ok(responses.swap_remove(0).with_body(body))
    }

    async fn record(&self, route: &TopicRouteData) -> Result<(), String> {
        // Ports depend on the names of all groups, not only on those of this topic.
        if route.broker_datas.iter().any(|data| self.directory.group(&data.broker_name).is_none()) {
            self.directory.refresh().await?;
        }
        self.directory.record(route.broker_datas.iter());
        Ok(())
    }

    async fn rewrite(&self, route: &mut TopicRouteData, local: IpAddr) -> Result<(), String> {
        for data in &mut route.broker_datas {
            // A route from during an election has no leader, and a Go producer would keep it for 30 s.
            let view = self.directory.group(&data.broker_name).map(|group| group.view());
            if view.is_some_and(|view| view.is_raft() && view.expects_leader) {
                data.broker_addrs.entry(LEADER_ID).or_default();
            }
        }
        self.replace(route.broker_datas.iter_mut(), local).await
    }

    /// A group that the gateway has never been able to connect to keeps its addresses. Clients may still reach it, and otherwise
    /// their errors name the broker.
    async fn replace(
        &self,
        groups: impl Iterator<Item = &mut BrokerData>,
        local: IpAddr,
    ) -> Result<(), String> {
        let deadline = Instant::now() + CONTACT_WAIT;
        for BrokerData { broker_name, broker_addrs, .. } in groups {
            let Some(group) = self.directory.group(broker_name) else { continue };
            if group.can_relay(deadline).await {
                for (id, address) in broker_addrs {
                    *address = self.address(broker_name, *id, local)?;
                }
            }
        }
        Ok(())
    }

    fn address(&self, name: &str, id: i64, local: IpAddr) -> Result<String, String> {
        let port = self.directory.port(name, id);
        let port =
            port.ok_or_else(|| format!("no free ports for group {name}; widen --ports or set --pin"))?;
        Ok(self.context.advertised.address(local, port))
    }
}
