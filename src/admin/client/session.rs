//! Calls to name servers and brokers, and the look-ups that many commands start with.

use std::time::Duration;

use anyhow::{Result, anyhow, bail, ensure};
use quorate_base::model::{Group, Topic};
use quorate_client::{Error, NameServers, Peer, Rejection, Request, Response, Servers, request};
use quorate_protocol::remoting::body::{BrokerData, ClusterInfo, TopicRouteData};
use quorate_protocol::remoting::header::{QueryTopicConsumeByWhoRequestHeader, WITH_DOWN_GROUPS};
use quorate_protocol::remoting::signature::Credentials;
use quorate_protocol::remoting::{CallError, Client, ClientSecurity, ResponseCode};

/// How long one call may take; Java's `DefaultMQAdminExt` has the same.
pub const CALL_TIMEOUT: Duration = Duration::from_secs(5);

/// A client with the name servers that it was told of.
#[derive(Debug, Clone)]
pub struct Session {
    client: Client,
    security: ClientSecurity,
    namesrv: Vec<String>,
}

impl Session {
    /// Creates an anonymous plaintext session for `namesrv`, a list with `;` between the addresses. It may be empty.
    pub fn new(namesrv: &str) -> Self {
        let addresses = quorate_config::split_list(namesrv);
        let security = ClientSecurity::default();
        Self { client: security.client(), security, namesrv: addresses.map(str::to_owned).collect() }
    }

    /// Returns a session with the same name servers, and new connections that use `security`.
    pub fn with_security(&self, security: ClientSecurity) -> Self {
        Self { client: security.client(), security, namesrv: self.namesrv.clone() }
    }

    /// Returns a session of another user, with the same name servers and TLS settings.
    pub(crate) fn with_credentials(&self, credentials: Credentials) -> Self {
        self.with_security(ClientSecurity { credentials: Some(credentials), ..self.security.clone() })
    }

    /// Returns this session for the requests of a remote user, whose address protected mode then judges too.
    pub(crate) fn relaying_for(&self, user: std::net::IpAddr) -> Self {
        Self { client: self.client.relaying_for(user), ..self.clone() }
    }

    /// Returns the credentials and TLS settings, for clients with their own connections.
    pub fn security(&self) -> &ClientSecurity {
        &self.security
    }

    /// Returns the name servers; an error says how to give one.
    pub(crate) fn name_servers(&self) -> Result<&[String]> {
        if self.namesrv.is_empty() {
            bail!("no name server address; use -n HOST:PORT or set NAMESRV_ADDR");
        }
        Ok(&self.namesrv)
    }

    /// Sends a request and returns the response, whatever its code. A replica counts as unreachable if another one responds at its
    /// floating address.
    pub(crate) async fn call<R>(
        &self,
        address: &str,
        request: Request<R>,
        within: Duration,
    ) -> Result<Response<R>> {
        direct(Peer::new(&self.client, address, within).call(request).await)
    }

    /// Sends a request to several servers concurrently. Returns their responses in order, whatever the codes.
    pub(crate) async fn call_each<R>(
        &self,
        addresses: &[String],
        request: &Request<R>,
        within: Duration,
    ) -> Vec<Result<Response<R>>> {
        let results = self.servers(addresses.to_vec(), within).all(request).results().await;
        results.into_iter().map(direct).collect()
    }

    pub(crate) fn servers(&self, addresses: Vec<String>, within: Duration) -> Servers<'_> {
        Servers::new(&self.client, addresses, within)
    }

    /// Returns the value of a successful response. Any other response is the error [`Rejection`].
    pub(crate) async fn ask<R>(&self, address: &str, request: Request<R>) -> Result<R> {
        self.ask_within(address, request, CALL_TIMEOUT).await
    }

    /// Like [`Self::ask`], with another timeout.
    pub(crate) async fn ask_within<R>(
        &self,
        address: &str,
        request: Request<R>,
        within: Duration,
    ) -> Result<R> {
        accept(&self.call(address, request, within).await?)
    }

    /// Asks the first name server that answers.
    pub(crate) async fn ask_name_server<R>(&self, request: Request<R>) -> Result<R> {
        let name_servers = NameServers::new(&self.client, self.name_servers()?.to_vec(), CALL_TIMEOUT);
        match name_servers.first(&request).await {
            Ok(response) => accept(&response),
            Err(mut errors) => Err(errors.pop().map_or_else(|| anyhow!("no name server responded"), explain)),
        }
    }

    /// Asks where a topic is.
    pub async fn route(&self, topic: &Topic) -> Result<TopicRouteData> {
        self.ask_name_server(request::route(topic)).await
    }

    /// Like [`Self::route`], for an operation that must cover the whole topic. A group that is down may have it, and so is listed
    /// without brokers and queues.
    pub(crate) async fn whole_route(&self, topic: &Topic) -> Result<TopicRouteData> {
        match self.route(topic).await {
            Err(error) if is_refused(&error, ResponseCode::TopicNotExist) => {
                let route = self.with_down_groups(TopicRouteData::default()).await?;
                if route.broker_datas.is_empty() { Err(error) } else { Ok(route) }
            }
            route => self.with_down_groups(route?).await,
        }
    }

    /// Adds the groups that are down in the clusters of a route, or in all clusters if it is empty.
    pub(crate) async fn with_down_groups(&self, mut route: TopicRouteData) -> Result<TopicRouteData> {
        let (mut groups, hosts) = (self.broker_groups(None).await?, &route.broker_datas);
        groups.retain(|group| {
            group.broker_addrs.is_empty()
                && hosts.iter().all(|host| host.broker_name != group.broker_name)
                && (hosts.is_empty() || hosts.iter().any(|host| host.cluster == group.cluster))
        });
        route.broker_datas.append(&mut groups);
        Ok(route)
    }

    /// Like [`Self::cluster_info`], with the groups that are down. Those have no brokers.
    pub(crate) async fn known_groups(&self) -> Result<ClusterInfo> {
        self.ask_name_server(request::get_broker_cluster_info().with_field(WITH_DOWN_GROUPS, "true")).await
    }

    /// Asks for all clusters and their registered brokers.
    pub(crate) async fn cluster_info(&self) -> Result<ClusterInfo> {
        self.ask_name_server(request::get_broker_cluster_info()).await
    }

    /// Asks for the names of all topics.
    pub(crate) async fn topics(&self) -> Result<Vec<Topic>> {
        Ok(self.ask_name_server(request::get_all_topic_list_from_nameserver()).await?.topic_list)
    }

    /// Returns the broker groups of one cluster or of all clusters, sorted by name. A group that is down has no brokers.
    pub async fn broker_groups(&self, cluster: Option<&str>) -> Result<Vec<BrokerData>> {
        match cluster {
            Some(cluster) => self.groups_of(cluster.trim()).await,
            None => Ok(self.known_groups().await?.broker_addr_table.into_values().collect()),
        }
    }

    /// Returns the registered brokers of the group with this `brokerName`.
    pub(crate) async fn group_named(&self, name: &str) -> Result<BrokerData> {
        let mut groups = self.known_groups().await?.broker_addr_table;
        let group = groups.remove(name).ok_or_else(|| {
            let known: Vec<_> = groups.keys().map(String::as_str).collect();
            anyhow!(
                "unknown group \"{name}\" (known: {}); check that its brokers are running",
                list_or_none(&known)
            )
        })?;
        require_up(&group)?;
        Ok(group)
    }

    /// Asks for the broker groups of a cluster, sorted by name.
    pub(crate) async fn groups_of(&self, cluster: &str) -> Result<Vec<BrokerData>> {
        let mut info = self.known_groups().await?;
        let Some(names) = info.cluster_addr_table.get(cluster) else {
            let known: Vec<_> = info.cluster_addr_table.keys().map(String::as_str).collect();
            bail!("unknown cluster \"{cluster}\" (known: {})", list_or_none(&known));
        };
        Ok(names.iter().filter_map(|name| info.broker_addr_table.remove(name)).collect())
    }

    /// Asks the brokers that have a topic, one after the other, for what each of them knows. Returns the first answer, and who gave it.
    pub(crate) async fn ask_any<R>(&self, topic: &Topic, request: &Request<R>) -> Result<(String, R)> {
        let mut failure = None;
        // A client may be connected to any replica of a group.
        let groups = self.route(topic).await?.broker_datas;
        for address in groups.into_iter().flat_map(|group| group.broker_addrs.into_values()) {
            match self.ask(&address, request.clone()).await {
                Ok(answer) => return Ok((address, answer)),
                // A refusal says more than that another broker is down.
                Err(error) if failure.is_none() || error.is::<Rejection>() => failure = Some(error),
                Err(_) => {}
            }
        }
        Err(failure.unwrap_or_else(|| anyhow!("no broker hosts topic {topic}")))
    }

    /// Asks who consumes a topic.
    pub(crate) async fn groups_consuming(&self, topic: &Topic) -> Result<Vec<Group>> {
        let header = QueryTopicConsumeByWhoRequestHeader { topic: topic.clone() };
        let request = request::query_topic_consume_by_who(&header);
        let (_, list) = self.ask_any(topic, &request).await?;
        Ok(list.group_list)
    }

    /// Closes all connections.
    pub async fn close(self) {
        self.client.close().await;
    }
}

/// Fails for a group that the name servers only remember.
pub(crate) fn require_up(group: &BrokerData) -> Result<()> {
    let name = &group.broker_name;
    ensure!(
        !group.broker_addrs.is_empty(),
        "group {name} is down; start it, or run mqadmin forgetGroup -g {name} if it is retired"
    );
    Ok(())
}

/// Returns the topic whose route leads to the brokers of `topic`: the one that `-c` names, if it does. That of a light queue is its parent, and
/// each cluster has a topic of its own name.
pub(crate) fn route_of(topic: &Topic, named: Option<&String>) -> Topic {
    named.map_or_else(|| topic.clone(), |name| Topic::new(name.trim()))
}

/// Joins names with commas for an error message, or returns `none` if there are no names.
pub(crate) fn list_or_none(names: &[&str]) -> String {
    if names.is_empty() { "none".into() } else { names.join(", ") }
}

/// Joins the first few of many names for a message, and counts the others.
pub(crate) fn some_names(names: &[&str]) -> String {
    const SHOWN_MAX: usize = 10;
    match names.split_at_checked(SHOWN_MAX) {
        Some((first, others @ [_, ..])) => format!("{} and {} more", first.join(", "), others.len()),
        _ => names.join(", "),
    }
}

/// Returns the master's address, or that of the slave with the smallest id.
pub fn preferred(broker: &BrokerData) -> Option<String> {
    broker.broker_addrs.values().next().cloned()
}

/// Returns whether a peer has answered with this code.
pub(crate) fn is_refused(error: &anyhow::Error, code: ResponseCode) -> bool {
    error.downcast_ref::<Rejection>().is_some_and(|refused| refused.is(code))
}

pub(crate) fn is_denied(error: &anyhow::Error) -> bool {
    is_refused(error, ResponseCode::NoPermission)
}

/// Returns the value of a successful response. Any other response is the error [`Rejection`].
pub(crate) fn accept<R>(response: &Response<R>) -> Result<R> {
    response.value().map_err(explain)
}

fn direct<R>(result: Result<Response<R>, Error>) -> Result<Response<R>> {
    result.and_then(Response::direct).map_err(explain)
}

/// Words an error for the operator, and adds the remedy.
pub(super) fn explain(error: Error) -> anyhow::Error {
    let hint = match error {
        Error::Rejected(_, rejection) | Error::Unsupported(_, rejection) => return rejection.into(),
        Error::Invalid { address, reason, .. } => {
            return anyhow!("decode the response from {address}: {reason}");
        }
        Error::StandIn(_) | Error::Incomplete { .. } => return error.into(),
        Error::NotSent(CallError::Connect { .. }) => {
            "check that the server is running and the address is correct"
        }
        Error::UnknownOutcome(CallError::Timeout { .. }) => "the server may be overloaded or unreachable",
        Error::NotSent(CallError::Closed { .. }) | Error::UnknownOutcome(CallError::Closed { .. }) => {
            "retry the command. If that fails too, add --tls for a server that requires it, and check that the port is not that of \
             gRPC or HTTP"
        }
        Error::NotSent(_) | Error::UnknownOutcome(_) => "retry the command",
    };
    anyhow!("{error}; {hint}")
}
