//! The gateway as a name server: forwards requests and replaces the broker addresses in the responses.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;

use super::Context;
use super::directory::Directory;
use super::replicas::LEADER_ID;
use crate::remoting::body::{
    BrokerData, ClusterInfo, GetBrokerMemberGroupResponseBody, TopicList, TopicRouteData,
};
use crate::remoting::json::{self, Style};
use crate::remoting::{Answer, Command, Connection, RequestCode, ResponseCode, Service, version};

/// How clients reach the gateway.
#[derive(Debug, Clone, Default)]
pub(super) struct Advertised {
    /// `None`: the address to which the client connected.
    pub(super) host: Option<String>,
    /// What NAT adds to each port.
    pub(super) port_shift: i32,
}

#[derive(Debug, Clone)]
pub(super) struct Routes {
    pub(super) context: Arc<Context>,
    pub(super) directory: Arc<Directory>,
    pub(super) advertised: Arc<Advertised>,
}

impl Service for Routes {
    async fn call(&self, connection: &Connection, request: Command) -> Answer {
        let (routes, local) = (self.clone(), connection.local().ip());
        Answer::later(async move {
            routes.respond(request, local).await.unwrap_or_else(|error| {
                Command::response(ResponseCode::SystemError).with_remark(format!("gateway: {error}"))
            })
        })
    }

    fn closed(&self, _: &Connection) {}
}

impl Routes {
    async fn respond(&self, mut request: Command, local: IpAddr) -> Result<Command, String> {
        use RequestCode as Code;
        request.clear_oneway();
        let (code, name_servers) = (request.request_code(), &self.context.name_servers);
        let response = match code {
            Some(
                Code::RegisterBroker
                | Code::UnregisterBroker
                | Code::QueryDataVersion
                | Code::BrokerHeartbeat,
            ) => {
                return Err(
                    "brokers cannot register through a gateway; set namesrvAddr to the name servers".into()
                );
            }
            Some(
                Code::PutKvConfig
                | Code::DeleteKvConfig
                | Code::WipeWritePermOfBroker
                | Code::AddWritePermOfBroker
                | Code::DeleteTopicInNamesrv
                | Code::RegisterTopicInNamesrv
                | Code::UpdateNamesrvConfig,
            ) => name_servers.write(&request).await,
            _ => name_servers.read(&request).await,
        };
        let response = response.map_err(|error| format!("a name server did not respond: {error}"))?;
        if response.response_code() != Some(ResponseCode::Success) {
            return Ok(response);
        }
        let body = match code {
            Some(Code::GetRouteinfoByTopic) => {
                let route = self.route(decode(&response)?, local).await?;
                let is_standard = request.ext_fields.is_true("acceptStandardJsonOnly")
                    || request.version >= version::V4_9_4;
                json::to_vec_styled(&route, if is_standard { Style::Standard } else { Style::Compact })
            }
            Some(Code::GetBrokerClusterInfo) => {
                let mut info: ClusterInfo = decode(&response)?;
                self.directory.record(info.broker_addr_table.values());
                for data in info.broker_addr_table.values_mut() {
                    self.replace(&data.broker_name, &mut data.broker_addrs, local)?;
                }
                json::to_vec(&info)
            }
            Some(Code::GetBrokerMemberGroup) => {
                let mut body: GetBrokerMemberGroupResponseBody = decode(&response)?;
                if let Some(group) = &mut body.broker_member_group {
                    self.directory.refresh().await?;
                    self.replace(&group.broker_name, &mut group.broker_addrs, local)?;
                }
                json::to_vec(&body)
            }
            Some(Code::GetSystemTopicListFromNs) => {
                let mut list: TopicList = decode(&response)?;
                // The list names all groups, and the client asks any one broker for further topics.
                let mut names = list.topic_list.iter();
                let address = names.find_map(|name| self.address(name.as_str(), LEADER_ID, local).ok());
                list.broker_addr = list.broker_addr.and(address);
                json::to_vec(&list)
            }
            _ => return Ok(response),
        };
        Ok(response.with_body(body))
    }

    async fn route(&self, mut route: TopicRouteData, local: IpAddr) -> Result<TopicRouteData, String> {
        // Ports depend on the names of all groups, not only on those of this topic.
        if route.broker_datas.iter().any(|data| self.directory.group(&data.broker_name).is_none()) {
            self.directory.refresh().await?;
        }
        self.directory.record(route.broker_datas.iter());
        for BrokerData { broker_name, broker_addrs, .. } in &mut route.broker_datas {
            // A route from during an election has no leader, and a Go producer would keep it for 30 s.
            let view = self.directory.group(broker_name).map(|group| group.view());
            if view.is_some_and(|view| view.is_raft() && view.expects_leader) {
                broker_addrs.entry(LEADER_ID).or_default();
            }
            self.replace(broker_name, broker_addrs, local)?;
        }
        Ok(route)
    }

    fn replace(
        &self,
        name: &str,
        addresses: &mut BTreeMap<i64, String>,
        local: IpAddr,
    ) -> Result<(), String> {
        for (id, address) in addresses {
            *address = self.address(name, *id, local)?;
        }
        Ok(())
    }

    fn address(&self, name: &str, id: i64, local: IpAddr) -> Result<String, String> {
        let port = self.directory.port(name, id);
        let port =
            port.ok_or_else(|| format!("no free ports for group {name}; widen --ports or set --pin"))?;
        let port = i32::from(port) + self.advertised.port_shift;
        Ok(match (&self.advertised.host, local) {
            (Some(host), _) => format!("{host}:{port}"),
            (None, IpAddr::V4(ip)) => format!("{ip}:{port}"),
            (None, IpAddr::V6(ip)) => format!("[{ip}]:{port}"),
        })
    }
}

fn decode<T: serde::de::DeserializeOwned>(response: &Command) -> Result<T, String> {
    response.json().map_err(|error| format!("invalid response from a name server: {error}"))
}
