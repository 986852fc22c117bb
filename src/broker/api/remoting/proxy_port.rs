//! `remotingListenPort`: one port that is a client's name server and its broker, like that of Apache RocketMQ's local proxy.
//!
//! Lookups need no credentials, as at a name server. Other brokers keep their addresses in the responses.

use std::sync::Arc;

use quorate_client::{Lookup, request};
use quorate_protocol::net;
use quorate_protocol::remoting::body::BrokerData;
use quorate_protocol::remoting::header::GetRouteInfoRequestHeader;
use quorate_protocol::remoting::json::{self, Style};
use quorate_protocol::remoting::{
    Answer, Client, Command, Connection, RequestCode, ResponseCode, Service, version,
};

use super::service::{BrokerService, Port};
use crate::cluster::name_servers;
use crate::context::Context;
use crate::error::Error;
use crate::state::Broker;

pub(crate) struct ProxyService {
    main: BrokerService,
    client: Client,
}

impl ProxyService {
    pub(crate) fn new(broker: Arc<Broker>) -> Self {
        Self { client: broker.context.outgoing.client(), main: BrokerService { broker, port: Port::Main } }
    }
}

impl Service for ProxyService {
    async fn call(&self, connection: &Connection, request: Command) -> Answer {
        let code = request.request_code();
        if !matches!(code, Some(RequestCode::GetRouteinfoByTopic | RequestCode::GetBrokerClusterInfo)) {
            return self.main.call(connection, request).await;
        }
        let (context, local) = (Arc::clone(&self.main.broker.context), connection.local());
        let address = match context.config().remoting_access_addr.as_str() {
            "" => local.to_string(),
            host => net::join(host, local.port()),
        };
        let lookups = Lookups { context, client: self.client.clone(), address };
        Answer::later(async move {
            let body = match code {
                Some(RequestCode::GetRouteinfoByTopic) => lookups.route(&request).await,
                _ => lookups.cluster().await,
            };
            body.map_or_else(Command::from, |body| Command::response(ResponseCode::Success).with_body(body))
        })
    }

    fn remedy_for_grpc_client(&self) -> String {
        self.main.remedy_for_grpc_client()
    }

    fn closed(&self, connection: &Connection) {
        self.main.closed(connection);
    }
}

/// The lookups of one client.
struct Lookups {
    context: Arc<Context>,
    client: Client,
    /// Where that client reaches this port.
    address: String,
}

impl Lookups {
    async fn route(&self, request: &Command) -> Result<Vec<u8>, Error> {
        let header: GetRouteInfoRequestHeader = request.header()?;
        let name_servers = name_servers::of(&self.client, &self.context.config());
        let mut route = match name_servers.route(&header.topic).await {
            Lookup::Found(route) => route,
            Lookup::TopicNotExist => return Err(Error::TopicNotExist(header.topic)),
            Lookup::Invalid | Lookup::Unavailable => return Err(no_name_server()),
        };
        self.replace_own_address(route.broker_datas.iter_mut());
        let is_standard = header.accept_standard_json_only || request.version >= version::V4_9_4;
        Ok(json::to_vec_styled(&route, if is_standard { Style::Standard } else { Style::Compact }))
    }

    async fn cluster(&self) -> Result<Vec<u8>, Error> {
        let name_servers = name_servers::of(&self.client, &self.context.config());
        let mut responses = name_servers.all(&request::get_broker_cluster_info());
        let mut cluster = responses.next_value().await.ok_or_else(no_name_server)?;
        self.replace_own_address(cluster.broker_addr_table.values_mut());
        Ok(json::to_vec(&cluster))
    }

    fn replace_own_address<'a>(&self, groups: impl Iterator<Item = &'a mut BrokerData>) {
        let own = self.context.addresses.routed();
        for address in
            groups.flat_map(|group| group.broker_addrs.values_mut()).filter(|address| **address == own)
        {
            address.clone_from(&self.address);
        }
    }
}

fn no_name_server() -> Error {
    Error::Unavailable("no name server has responded to this broker; check its namesrvAddr".into())
}
