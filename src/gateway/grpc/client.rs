//! One client connection: which replica serves its calls, and its links to replicas.

use std::collections::HashMap;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::net::SocketAddr;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::{BoxFuture, Shared};
use quorate_base::env::{lock, spawn};
use quorate_grpc::pb::Code;
use quorate_grpc::{Metadata, Peer};
use quorate_protocol::remoting::Connection;
use tokio::time::{Instant, sleep, timeout};
use tracing::debug;

use super::backlog::Backlog;
use super::link::Link;
use super::pins::Pins;
use crate::budget::{Account, REQUEST_BYTES_MAX};
use crate::context::{Context, GrpcTargets};
use crate::directory::Directory;
use crate::group::Group;
use crate::replicas::{BYPASS_AFTER, UNREACHABLE_AFTER};
use crate::session::{RECONNECT_PAUSE, RESPONSE_BYTES_MAX};
use crate::unauthenticated::Unauthenticated;
use crate::view::GrpcTarget;

/// The pause between attempts to connect to an avoided replica.
const RETRY_PAUSE: Duration = Duration::from_millis(500);
/// A pending call checks its link with a ping at this interval. The calls of one link share their pings.
const PING_INTERVAL: Duration = Duration::from_millis(750);

type Connecting = Shared<BoxFuture<'static, Result<Arc<Link>, String>>>;

pub(super) struct Client {
    pub(super) context: Arc<Context>,
    directory: Arc<Directory>,
    /// The client's address, and whether it uses TLS.
    peer: (SocketAddr, bool),
    connection: Connection,
    requests: Arc<Account>,
    /// Replaces `requests` until the connection has authenticated.
    unauthenticated_requests: Option<Arc<Account>>,
    /// Responses that are buffered until they are complete.
    pub(super) held: Arc<Account>,
    /// Responses that only wait for the client. Held ones cannot take their memory, so waiting for it cannot deadlock.
    pub(super) streamed: Arc<Account>,
    pub(super) backlog: Arc<Backlog>,
    /// The metadata of the latest heartbeat.
    pub(super) heartbeat: Mutex<Option<Metadata>>,
    pub(super) pins: Pins,
    /// By address.
    links: Mutex<HashMap<String, Connecting>>,
    outages: Mutex<HashMap<String, Outage>>,
}

/// Consecutive failures to connect to one address.
struct Outage {
    since: Instant,
    latest: Instant,
    error: String,
}

impl Outage {
    fn has_lasted(&self, time: Duration) -> bool {
        self.latest >= self.since + time
    }
}

/// The replica that serves a client.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Choice {
    group: String,
    pub(super) target: GrpcTarget,
}

/// An open link, and where it leads.
pub(super) struct Route {
    pub(super) choice: Choice,
    pub(super) link: Arc<Link>,
}

impl Client {
    pub(super) fn new(context: Arc<Context>, directory: Arc<Directory>, peer: &Peer) -> Self {
        // A call does not name its group, so each connection has a share of its own.
        let held = context.response_pool.share().account(RESPONSE_BYTES_MAX);
        let streamed = held.sibling();
        Self {
            peer: (peer.address(), peer.connection().is_tls()),
            requests: context.request_pool.share().account(REQUEST_BYTES_MAX),
            unauthenticated_requests: context.unauthenticated.as_ref().map(Unauthenticated::account),
            connection: peer.connection().clone(),
            backlog: Backlog::new(peer.connection().clone(), [Arc::clone(&held), Arc::clone(&streamed)]),
            held,
            streamed,
            heartbeat: Mutex::default(),
            pins: Pins::default(),
            links: Mutex::default(),
            outages: Mutex::default(),
            context,
            directory,
        }
    }

    /// Returns the account for a request.
    pub(super) fn requests(&self) -> &Arc<Account> {
        self.unauthenticated_requests
            .as_ref()
            .filter(|_| !self.connection.is_authenticated())
            .unwrap_or(&self.requests)
    }

    /// Lifts the limits of an unauthenticated client unless the broker has denied the call. A broker authenticates a call before anything else.
    pub(super) fn note_response(&self, code: impl FnOnce() -> Option<Code>) {
        // A replica that is behind denies a call with an internal error.
        let is_admitted = |code| !matches!(code, Code::Unauthorized | Code::InternalServerError);
        if !self.connection.is_authenticated() && code().is_some_and(is_admitted) {
            self.connection.mark_authenticated();
        }
    }

    pub(super) fn choose(&self, client_id: &str) -> Option<Choice> {
        self.choose_among(&self.context.grpc_targets.borrow(), client_id)
    }

    fn choose_among(&self, targets: &GrpcTargets, client_id: &str) -> Option<Choice> {
        let outages = lock(&self.outages);
        choose(targets, client_id, |address| {
            outages.get(address).is_some_and(|outage| outage.has_lasted(BYPASS_AFTER))
        })
    }

    pub(super) fn group(&self, choice: &Choice) -> Option<Arc<Group>> {
        self.directory.group(&choice.group)
    }

    /// Returns a link to the replica that should serve the client. Retries until the caller gives up.
    pub(super) async fn route(self: &Arc<Self>, client_id: &str) -> Route {
        loop {
            self.retry_avoided();
            let choice = self.choose(client_id);
            let address = choice.as_ref().map(|choice| choice.target.address.as_str());
            let connected = async {
                match &choice {
                    Some(choice) => self.link(choice).await,
                    None => std::future::pending().await,
                }
            };
            let changed = self.until(|targets| {
                self.choose_among(targets, client_id).as_ref().map(|now| now.target.address.as_str())
                    != address
            });
            let link = tokio::select! {
                biased;
                link = connected => link,
                () = changed => continue,
            };
            match choice.zip(link) {
                Some((choice, link)) => return Route { choice, link },
                None => sleep(RECONNECT_PAUSE).await,
            }
        }
    }

    /// Returns whether the client has failed to connect to its best replica for so long that calls fail at once.
    pub(super) fn is_cut_off(self: &Arc<Self>, client_id: &str) -> bool {
        if lock(&self.outages).is_empty() {
            return false;
        }
        let is_certain = |outage: &Outage| {
            outage.has_lasted(UNREACHABLE_AFTER) && outage.latest.elapsed() < UNREACHABLE_AFTER
        };
        let choice = self.choose(client_id);
        let is_cut_off = choice
            .is_some_and(|choice| lock(&self.outages).get(&choice.target.address).is_some_and(is_certain));
        self.retry_avoided();
        is_cut_off
    }

    /// Connects to the avoided replicas in the background, so that no call waits for them.
    fn retry_avoided(self: &Arc<Self>) {
        if lock(&self.outages).is_empty() {
            return;
        }
        let targets = self.context.grpc_targets.borrow();
        let mut outages = lock(&self.outages);
        outages.retain(|address, _| targets.values().flatten().any(|target| target.address == *address));
        for (address, outage) in outages.iter() {
            let is_due = outage.has_lasted(BYPASS_AFTER) && outage.latest.elapsed() >= RETRY_PAUSE;
            if is_due && lock(&self.links).get(address).is_none_or(|link| link.peek().is_some()) {
                // Only a new link ends an outage.
                lock(&self.links).remove(address);
                drop(self.connecting(address));
            }
        }
    }

    /// Explains why [`Client::route`] has not returned.
    pub(super) fn obstacle(&self, client_id: &str) -> String {
        let Some(Choice { target: GrpcTarget { address, .. }, .. }) = self.choose(client_id) else {
            return match self.directory.groups().iter().any(|group| group.rejection().is_some()) {
                true => "cannot find a gRPC port, because brokers reject its probes (see its log)".into(),
                false => "knows no broker with a gRPC port (start the brokers with --enable-proxy)".into(),
            };
        };
        let error = lock(&self.outages).get(&address).map(|outage| outage.error.clone());
        format!("cannot connect to broker {address}: {}", error.as_deref().unwrap_or("timed out"))
    }

    /// Returns `None` if connecting has failed or is slow. A slow attempt continues.
    async fn link(self: &Arc<Self>, choice: &Choice) -> Option<Arc<Link>> {
        let (address, started) = (&choice.target.address, Instant::now());
        match timeout(BYPASS_AFTER, self.connecting(address)).await {
            Ok(Ok(link)) => return Some(link),
            Ok(Err(_)) => {}
            Err(_) => self.record_outage(address, started, "timed out".into()),
        }
        self.doubt(choice);
        None
    }

    /// Returns the link to an address, and starts to open it if there is none.
    fn connecting(self: &Arc<Self>, address: &str) -> Connecting {
        let mut links = lock(&self.links);
        if let Some(connecting) = links.get(address) {
            return connecting.clone();
        }
        let (context, client, to, peer) =
            (Arc::clone(&self.context), Arc::downgrade(self), address.to_owned(), self.peer);
        let open = async move {
            let started = Instant::now();
            let result =
                Link::open(&context, &to, peer).await.map(Arc::new).map_err(|error| error.to_string());
            match (client.upgrade(), &result) {
                (Some(client), Ok(_)) => drop(lock(&client.outages).remove(&to)),
                (Some(client), Err(error)) => {
                    client.record_outage(&to, started, error.clone());
                    lock(&client.links).remove(&to);
                }
                (None, _) => {}
            }
            result
        };
        let connecting = open.boxed().shared();
        links.insert(address.to_owned(), connecting.clone());
        spawn(connecting.clone());
        connecting
    }

    fn record_outage(&self, address: &str, started: Instant, error: String) {
        debug!(client = %self.peer.0, broker = ?address, %error, "cannot reach a gRPC port");
        let mut outages = lock(&self.outages);
        let since = outages.get(address).map_or(started, |outage| outage.since);
        outages.insert(address.to_owned(), Outage { since, latest: Instant::now(), error });
    }

    /// Closes a link that carries not even a ping, and then resolves. Probes use another port, so they may not notice this. If no
    /// other replica could serve the call, the link has until `deadline`.
    pub(super) async fn silent(&self, route: &Route, deadline: Instant) {
        let address = &route.choice.target.address;
        let has_alternative = || {
            let targets = self.context.grpc_targets.borrow();
            let outages = lock(&self.outages);
            targets.values().flatten().any(|other| {
                other.address != *address
                    && !other.standing.is_suspect()
                    && !outages.contains_key(&other.address)
            })
        };
        loop {
            sleep(PING_INTERVAL).await;
            if route.link.last_pong().elapsed() < PING_INTERVAL {
                continue;
            }
            let pinged = Instant::now();
            let patience = match has_alternative() {
                true => BYPASS_AFTER,
                false => BYPASS_AFTER.max(deadline.saturating_duration_since(pinged + RECONNECT_PAUSE)),
            };
            if timeout(patience, route.link.ping()).await.is_err() {
                self.record_outage(address, pinged, "no response to an HTTP/2 ping".into());
                self.discard(route);
                return route.link.close();
            }
        }
    }

    /// Stops using a link. It closes when its last call has left it.
    pub(super) fn discard(&self, route: &Route) {
        let is_it =
            |link: &Connecting| matches!(link.peek(), Some(Ok(link)) if Arc::ptr_eq(link, &route.link));
        lock(&self.links).retain(|_, link| !is_it(link));
    }

    /// Handles the failure of a call on a link. The reset of one stream leaves the link open.
    pub(super) fn report(&self, route: &Route, error: &h2::Error) {
        debug!(client = %self.peer.0, broker = ?route.choice.target.address, %error, "a gRPC call failed");
        if !error.is_reset() {
            self.discard(route);
            self.doubt(&route.choice);
        }
    }

    fn doubt(&self, choice: &Choice) {
        if let Some(group) = self.group(choice) {
            group.doubt();
        }
    }

    /// Resolves when no response is expected on a link any more: its replica is down, or it is suspect and another one is not.
    pub(super) async fn lost(&self, route: &Route) {
        let Choice { group, target } = &route.choice;
        self.until(|targets| {
            let now = targets.get(group).and_then(|all| all.iter().find(|now| now.address == target.address));
            now.is_none_or(|now| {
                now.standing.is_suspect()
                    && targets.values().flatten().any(|other| !other.standing.is_suspect())
            })
        })
        .await;
        self.discard(route);
    }

    async fn until(&self, condition: impl FnMut(&GrpcTargets) -> bool) {
        // The sender lives as long as the context.
        let _ = self.context.grpc_targets.subscribe().wait_for(condition).await;
    }
}

/// Picks among the best replicas by rendezvous hashing, so that clients spread over the groups and all calls of one client agree.
fn choose(targets: &GrpcTargets, client_id: &str, is_avoided: impl Fn(&str) -> bool) -> Option<Choice> {
    let hash = |name: &str| {
        let mut hasher = DefaultHasher::new();
        (client_id, name).hash(&mut hasher);
        hasher.finish()
    };
    let all = targets.iter().flat_map(|(group, targets)| targets.iter().map(move |target| (group, target)));
    let (group, target) = all.min_by_key(|(group, target)| {
        (is_avoided(&target.address), target.standing, hash(group), hash(&target.address))
    })?;
    Some(Choice { group: group.clone(), target: target.clone() })
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;
    use crate::view::Standing::{self, Follower, Leader, SuspectLeader};

    /// Returns the addresses that 100 clients choose. The first letter of an address is its group.
    fn chosen(replicas: &[(&str, Standing)], avoided: &str) -> Vec<String> {
        let mut targets = GrpcTargets::new();
        for &(address, standing) in replicas {
            let target = GrpcTarget { address: address.into(), standing, term: 1, is_idempotent: true };
            targets.entry(address[..1].into()).or_default().push(target);
        }
        let choose = |id: u32| choose(&targets, &id.to_string(), |address| address == avoided).unwrap();
        (0..100).map(|id| choose(id).target.address).collect()
    }

    fn distinct(addresses: &[String]) -> Vec<&str> {
        addresses.iter().map(String::as_str).collect::<BTreeSet<_>>().into_iter().collect()
    }

    #[test]
    fn clients_spread_over_the_leaders_and_stay_with_their_group() {
        let before = chosen(&[("a0", Leader), ("a1", Follower), ("b0", Leader)], "");
        assert_eq!(distinct(&before), ["a0", "b0"]);
        let after = chosen(&[("a1", Leader), ("b0", Leader)], "");
        assert_eq!(after, before.iter().map(|address| address.replace("a0", "a1")).collect::<Vec<_>>());
    }

    #[test]
    fn a_follower_serves_while_the_leader_is_suspect_or_unreachable() {
        assert_eq!(distinct(&chosen(&[("a0", SuspectLeader), ("a1", Follower)], "")), ["a1"]);
        assert_eq!(distinct(&chosen(&[("a0", Leader), ("a1", Follower)], "a0")), ["a1"]);
        assert_eq!(distinct(&chosen(&[("a0", Leader)], "a0")), ["a0"]);
    }
}
