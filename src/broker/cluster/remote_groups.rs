//! Tracks the leaders of other groups, so that requests can be forwarded to them. For a slave, its own group is one of them.
//!
//! Name servers learn of a silent leader only after minutes, so the members of a group in use are polled for their Raft status.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::future::join_all;
use futures_util::stream::FuturesUnordered;
use quorate_base::env::{lock, subtask};
use quorate_base::model::Term;
use quorate_client::{GroupView, Peer, Response, Standing, request};
use quorate_protocol::remoting::Client;
use quorate_protocol::remoting::body::{KvTable, RaftStatus};
use quorate_protocol::remoting::header::idempotence::IDEMPOTENT_SENDS;
use quorate_replication::Role;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{Instant, MissedTickBehavior, timeout_at};

use super::forward::Forward;
use super::name_servers;
use super::route_cache::RouteCache;
use crate::context::Context;
use crate::error::Error;

/// Adds to a failover of the group.
const POLL_INTERVAL: Duration = Duration::from_millis(200);
const POLL_TIMEOUT: Duration = Duration::from_secs(2);
/// Clients wait 3 s for a route, of which the name servers may take 1 s.
const LIVENESS_TIMEOUT: Duration = Duration::from_secs(1);
/// Polling pauses when a group has not been used for this long.
const IDLE: Duration = Duration::from_secs(30);
/// How often the name servers are queried for the members of a group in use.
const MEMBERS_INTERVAL: Duration = Duration::from_secs(1);

/// The groups that this broker has forwarded requests to.
#[derive(Debug)]
pub(crate) struct RemoteGroups {
    context: Arc<Context>,
    /// Calls the name servers and polls the members.
    client: Client,
    table: Mutex<Table>,
}

#[derive(Debug, Default)]
struct Table {
    groups: HashMap<String, Arc<RemoteGroup>>,
    trackers: JoinSet<()>,
    is_closed: bool,
}

/// Another group, as its members report it.
#[derive(Debug)]
pub(crate) struct RemoteGroup {
    pub(crate) forward: Forward,
    name: String,
    role: watch::Sender<Role>,
    view: Mutex<View>,
}

#[derive(Debug)]
struct View {
    /// Addresses by broker ID.
    members: BTreeMap<i64, String>,
    /// The last response of each member that is reachable.
    reports: BTreeMap<String, Report>,
    /// Since when no member has reported that it leads.
    leaderless_since: Option<Instant>,
    used: Instant,
}

#[derive(Debug)]
struct Report {
    term: u64,
    leader: Option<String>,
    is_leader: bool,
    deduplicates: bool,
}

impl Standing for Report {
    fn term(&self) -> u64 {
        self.term
    }

    fn is_leader(&self) -> bool {
        self.is_leader
    }

    fn leader_address(&self) -> Option<&str> {
        self.leader.as_deref()
    }
}

impl RemoteGroups {
    pub(crate) fn new(context: Arc<Context>) -> Self {
        Self { client: context.outgoing.client(), context, table: Mutex::default() }
    }

    /// Returns a group once its leader is known. Fails at `deadline`.
    pub(crate) async fn get(
        &self,
        name: &str,
        routes: &RouteCache,
        deadline: Instant,
    ) -> Result<Arc<RemoteGroup>, Error> {
        let known = lock(&self.table).groups.get(name).cloned();
        let group = match known {
            Some(group) => group,
            None => self.track(name, routes).await?,
        };
        lock(&group.view).used = Instant::now();
        let mut role = group.role.subscribe();
        let elected = role.wait_for(|role| matches!(role, Role::Follower { leader: Some(_), .. }));
        if timeout_at(deadline, elected).await.is_err() {
            return Err(Error::Unavailable(format!(
                "the broker group {name:?} has no reachable leader; retry"
            )));
        }
        Ok(group)
    }

    /// Returns for how long a group has had no reachable leader, or `None` if it has one or was never used.
    pub(crate) fn leaderless_for(&self, name: &str) -> Option<Duration> {
        let group = lock(&self.table).groups.get(name).cloned()?;
        let mut view = lock(&group.view);
        // A group that senders avoid must still be polled, or it would be avoided forever.
        view.used = Instant::now();
        view.leaderless_since.map(|since| since.elapsed())
    }

    /// Returns the host and the gRPC port of each member that responds and has one, in the order of their broker IDs.
    /// Members in maintenance are omitted, unless there is no other.
    pub(crate) async fn grpc_addresses(&self, members: &BTreeMap<i64, String>) -> Vec<(String, u16)> {
        let mut probes = Vec::new();
        for address in members.values() {
            probes.push(async move {
                let member = Peer::new(&self.client, address, LIVENESS_TIMEOUT);
                let KvTable { table } = member.ask(request::get_broker_runtime_info()).await.ok()?;
                let port: u16 = table.get("grpcServerPort")?.parse().ok()?;
                let host = address.rsplit_once(':')?.0.trim_matches(['[', ']']).to_owned();
                Some(((host, port), table.contains_key("raftMaintenance")))
            });
        }
        let live: Vec<_> = join_all(probes).await.into_iter().flatten().collect();
        let has_other = live.iter().any(|(_, is_in_maintenance)| !is_in_maintenance);
        let listed = live.into_iter().filter(|(_, is_in_maintenance)| !(has_other && *is_in_maintenance));
        listed.map(|(address, _)| address).collect()
    }

    /// Stops polling and closes all connections.
    pub(crate) async fn close(&self) {
        let mut table =
            std::mem::replace(&mut *lock(&self.table), Table { is_closed: true, ..Table::default() });
        table.trackers.shutdown().await;
        for group in table.groups.into_values() {
            group.forward.close().await;
        }
        self.client.close().await;
    }

    async fn track(&self, name: &str, routes: &RouteCache) -> Result<Arc<RemoteGroup>, Error> {
        let unreachable = || {
            Error::Unavailable(format!("cannot find the broker group {name:?}: no name server is reachable"))
        };
        let members = match routes.members_in_outage(name) {
            Some(members) => members,
            None => name_servers::of(&self.client, &self.context.config())
                .members(name)
                .await
                .ok_or_else(unreachable)?,
        };
        if members.is_empty() {
            return Err(Error::Unavailable(format!(
                "no broker group {name:?} is registered at the name servers"
            )));
        }
        let mut table = lock(&self.table);
        if table.is_closed {
            return Err(Error::Unavailable("the broker is shutting down; retry".into()));
        }
        if let Some(group) = table.groups.get(name) {
            return Ok(Arc::clone(group));
        }
        let (role, watched) = watch::channel(Role::Follower { term: Term(0), leader: None });
        let view = View { members, reports: BTreeMap::new(), leaderless_since: None, used: Instant::now() };
        let group = Arc::new(RemoteGroup {
            forward: Forward::new(watched, String::new(), &self.context.outgoing)
                .with_frame_limit(&self.context.config()),
            name: name.to_owned(),
            role,
            view: Mutex::new(view),
        });
        table.groups.insert(name.to_owned(), Arc::clone(&group));
        let (tracked, context, client) = (Arc::clone(&group), Arc::clone(&self.context), self.client.clone());
        table.trackers.spawn(subtask(async move {
            tokio::join!(tracked.poll_members(&client), tracked.update_members(&context, &client));
        }));
        Ok(group)
    }
}

impl RemoteGroup {
    /// Returns whether the group stores a replayed send only once.
    pub(crate) fn deduplicates(&self) -> bool {
        lock(&self.view).reports.values().any(|report| report.deduplicates && report.leader.is_some())
    }

    /// The table and the tracker hold two references. Any other belongs to a request in flight.
    fn is_in_use(self: &Arc<Self>) -> bool {
        Arc::strong_count(self) > 2 || lock(&self.view).used.elapsed() < IDLE
    }

    async fn update_members(self: &Arc<Self>, context: &Context, client: &Client) {
        loop {
            tokio::time::sleep(MEMBERS_INTERVAL).await;
            // A name server that has just started knows no members.
            if self.is_in_use()
                && let Some(members) = name_servers::of(client, &context.config()).members(&self.name).await
                && !members.is_empty()
            {
                lock(&self.view).members = members;
            }
        }
    }

    /// Polls each member independently, so that a silent one does not delay the reports of the others.
    async fn poll_members(self: &Arc<Self>, client: &Client) {
        let mut interval = tokio::time::interval(POLL_INTERVAL);
        interval.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let poll = |address: String| async move {
            let response = Peer::new(client, &address, POLL_TIMEOUT).call(request::get_raft_status()).await;
            (address, response.ok())
        };
        let mut pending = self.addresses_to_poll();
        let mut polls: FuturesUnordered<_> = pending.iter().cloned().map(poll).collect();
        loop {
            tokio::select! {
                _ = interval.tick() => {
                    for address in self.addresses_to_poll() {
                        if pending.insert(address.clone()) {
                            polls.push(poll(address));
                        }
                    }
                }
                Some((address, response)) = polls.next() => {
                    pending.remove(&address);
                    self.update(address, response);
                }
            }
        }
    }

    /// Includes unregistered members for as long as they respond.
    fn addresses_to_poll(self: &Arc<Self>) -> BTreeSet<String> {
        if !self.is_in_use() {
            return BTreeSet::new();
        }
        let view = lock(&self.view);
        view.members.values().chain(view.reports.keys()).cloned().collect()
    }

    fn update(&self, address: String, response: Option<Response<RaftStatus>>) {
        let mut view = lock(&self.view);
        let is_master = view.members.get(&0) == Some(&address);
        match response.and_then(|response| self.read(&address, is_master, &response)) {
            Some(report) => view.reports.insert(address, report),
            None => view.reports.remove(&address),
        };
        let reports = GroupView::from_iter(view.reports.iter());
        let (term, leader) = reports.known_leader().unzip();
        let term = term.unwrap_or(0);
        let role = Role::Follower { term: Term(term), leader: leader.map(str::to_owned) };
        let is_led = reports.is_led_in(term);
        view.leaderless_since = if is_led { None } else { view.leaderless_since.or(Some(Instant::now())) };
        self.role.send_if_modified(|known| std::mem::replace(known, role.clone()) != role);
    }

    /// Returns `None` if the address now belongs to another group.
    fn read(&self, address: &str, is_master: bool, response: &Response<RaftStatus>) -> Option<Report> {
        let deduplicates = response.frame.ext_fields.is_true(IDEMPOTENT_SENDS);
        let status = response.value();
        if status.as_ref().is_err_and(|error| error.rejection().is_some()) {
            // The broker is not a Raft replica. If it rejected the credentials, a forwarded request reports that.
            let leader = is_master.then(|| address.to_owned());
            return Some(Report { term: 0, leader, is_leader: is_master, deduplicates });
        }
        let status = status.ok()?;
        (status.group == self.name).then(|| Report {
            term: status.term,
            is_leader: status.is_leader(),
            leader: status.leader_address,
            deduplicates,
        })
    }
}
