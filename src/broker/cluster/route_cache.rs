//! Caches the routes of topics over all groups.
//!
//! A route lists a group for as long as any of its members is registered, so its queues do not change during an election.
//! If the route has an `orderTopicConf`, that defines the writable queues, so they do not change during an outage either.

use std::collections::{BTreeMap, HashMap};
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use quorate_base::env::{lock, subtask, tick};
use quorate_base::message::java_hash;
use quorate_base::model::attributes;
use quorate_base::model::{Perm, Topic, TopicConfig, system_topic};
use quorate_client::{Lookup, Peer, request};
use quorate_protocol::remoting::Client;
use quorate_protocol::remoting::body::TopicRouteData;
use quorate_protocol::remoting::header::GetTopicConfigRequestHeader;
use tokio::task::JoinSet;
use tokio::time::Instant;

use super::name_servers;
use crate::context::Context;
use crate::error::Error;

/// An older route is still used, and refreshed in the background.
const REFRESH_AFTER: Duration = Duration::from_secs(2);
/// An older route is refreshed before it is used.
const EXPIRE_AFTER: Duration = Duration::from_secs(30);
/// The limit of cached routes.
const ROUTES_MAX: usize = 10_000;
/// The timeout for a topic's configuration in another group.
const CONFIG_TIMEOUT: Duration = Duration::from_millis(500);

const FALLBACK_TICK: Duration = Duration::from_secs(1);
const FALLBACKS_PER_TICK: usize = 20;
/// The pause between two rounds of fallback lookups doubles up to this.
const FALLBACK_INTERVAL_MAX: Duration = Duration::from_secs(60);

/// The queues of a topic in all groups.
#[derive(Debug)]
pub(crate) struct Route {
    /// Sorted by name.
    pub(crate) groups: Vec<GroupQueues>,
    /// No name server has responded yet, so the route has only this broker's queues, and other groups may have more.
    pub(crate) is_partial: bool,
    /// The attribute `message.type` or else an empty text, if this replica lacks the topic and another one has responded.
    remote_type: Option<String>,
    queried: Instant,
    is_refreshing: AtomicBool,
    turn: AtomicUsize,
}

/// The queues of a topic in one group.
#[derive(Debug, Clone)]
pub(crate) struct GroupQueues {
    /// The group's `brokerName`.
    pub(crate) name: String,
    pub(crate) perm: Perm,
    pub(crate) read_queue_nums: u32,
    pub(crate) write_queue_nums: u32,
    /// The remoting addresses of the registered members, by broker ID.
    pub(crate) addresses: BTreeMap<i64, String>,
    /// Why the group takes no sends, although `orderTopicConf` keeps its writable queues in the route.
    pub(crate) outage: Option<Outage>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Outage {
    /// No member has registered the topic.
    Unregistered,
    ReadOnly,
}

impl GroupQueues {
    /// Returns the number of queues that consumers may read.
    pub(crate) fn readable(&self) -> u32 {
        if self.perm.readable() { self.read_queue_nums } else { 0 }
    }

    /// Returns the number of queues that producers may write.
    pub(crate) fn writable(&self) -> u32 {
        if self.perm.writable() { self.write_queue_nums } else { 0 }
    }
}

impl Route {
    /// Returns the writable queue of a message group or a lite topic. A partial route cannot tell which one that is.
    pub(crate) fn queue_of(&self, name: &str) -> Option<(&GroupQueues, u32)> {
        if self.is_partial {
            return None;
        }
        let count = self.groups.iter().map(|group| u64::from(group.writable())).sum();
        nth(self.groups.iter(), consistent_hash(java_hash(name).into(), count))
    }

    pub(crate) fn new(groups: Vec<GroupQueues>) -> Self {
        let (is_refreshing, turn) = Default::default();
        Self { groups, is_partial: false, remote_type: None, queried: Instant::now(), is_refreshing, turn }
    }

    /// Returns the topic's attribute `message.type`: an empty text if it has none, and `None` if that is unknown.
    pub(crate) fn message_type(&self, context: &Context, topic: &Topic) -> Option<String> {
        match context.metadata.topics().get(topic) {
            Some(config) => {
                Some(config.attributes.get(attributes::MESSAGE_TYPE).cloned().unwrap_or_default())
            }
            None => self.remote_type.clone(),
        }
    }

    /// Returns the next number of the topic's round robin.
    pub(crate) fn next_turn(&self) -> usize {
        self.turn.fetch_add(1, Ordering::Relaxed)
    }
}

#[derive(Debug)]
pub(crate) struct RouteCache {
    context: Arc<Context>,
    /// Calls the name servers and the members of other groups.
    client: Client,
    routes: Mutex<HashMap<Topic, Arc<Route>>>,
    /// The routes of this broker's own topics, for when no name server responds. A new leader may not have used them before.
    fallbacks: Mutex<HashMap<Topic, Arc<Route>>>,
    /// No name server has responded to the last lookup.
    is_unanswered: AtomicBool,
    /// `None` after shutdown.
    refreshes: Mutex<Option<JoinSet<()>>>,
}

impl RouteCache {
    pub(crate) fn new(context: Arc<Context>) -> Self {
        let refreshes = Mutex::new(Some(JoinSet::new()));
        let (routes, fallbacks, is_unanswered) = Default::default();
        Self { client: context.outgoing.client(), context, routes, fallbacks, is_unanswered, refreshes }
    }

    /// Returns a recent route. Waits for the name servers only if the topic was not used lately.
    pub(crate) async fn get(self: &Arc<Self>, topic: &Topic) -> Result<Arc<Route>, Error> {
        let cached = lock(&self.routes).get(topic).map(|route| (Arc::clone(route), route.queried.elapsed()));
        let Some((route, age)) = cached.filter(|(_, age)| *age < EXPIRE_AFTER) else {
            // Boxed because the future is large and rarely needed.
            return Box::pin(self.refresh(topic)).await;
        };
        if age >= REFRESH_AFTER
            && !route.is_refreshing.swap(true, Ordering::Relaxed)
            && let Some(refreshes) = &mut *lock(&self.refreshes)
        {
            while refreshes.try_join_next().is_some() {}
            let (cache, topic) = (Arc::clone(self), topic.clone());
            refreshes.spawn(subtask(async move { drop(cache.refresh(&topic).await) }));
        }
        Ok(route)
    }

    /// Queries the name servers. Without their route, falls back to the cached one and then to this broker's own queues.
    pub(crate) async fn refresh(&self, topic: &Topic) -> Result<Arc<Route>, Error> {
        let config = self.context.config();
        let lookup = name_servers::route(&self.client, &self.context, topic).await;
        let (mut cached, own) =
            (lock(&self.routes).get(topic).cloned(), self.context.metadata.topics().get(topic));
        let is_unanswered = !matches!(lookup, Lookup::Found(_) | Lookup::TopicNotExist);
        self.is_unanswered.store(is_unanswered, Ordering::Relaxed);
        if let Some(fallback) = lock(&self.fallbacks).get(topic).filter(|_| is_unanswered && own.is_some())
            && cached.as_ref().is_none_or(|cached| cached.is_partial || cached.queried < fallback.queried)
        {
            cached = Some(Arc::clone(fallback));
        }
        let is_partial = is_unanswered
            && cached.as_ref().is_none_or(|cached| cached.is_partial)
            && !name_servers::addresses(&config).is_empty();
        let groups = match (lookup, &cached, &own) {
            (Lookup::Found(route), ..) => groups_of(route),
            (Lookup::TopicNotExist, _, None) => {
                lock(&self.routes).remove(topic);
                return Err(Error::TopicNotExist(topic.clone()));
            }
            (_, Some(cached), _) => cached.groups.clone(),
            (_, None, Some(own)) => vec![GroupQueues {
                name: config.broker_name.clone(),
                perm: own.perm,
                read_queue_nums: own.read_queue_nums,
                write_queue_nums: own.write_queue_nums,
                addresses: BTreeMap::from([(0, self.context.addresses.advertised.clone())]),
                outage: None,
            }],
            (_, None, None) if name_servers::addresses(&config).is_empty() => {
                return Err(Error::TopicNotExist(topic.clone()));
            }
            (_, None, None) => return Err(unknown_route(topic)),
        };
        let remote_type = match own {
            Some(_) => None,
            None => match self.remote_config(topic, &groups).await {
                Some(mut config) => {
                    Some(config.attributes.remove(attributes::MESSAGE_TYPE).unwrap_or_default())
                }
                None => cached.as_ref().and_then(|cached| cached.remote_type.clone()),
            },
        };
        let turn = AtomicUsize::new(cached.map_or(0, |cached| cached.turn.load(Ordering::Relaxed)));
        let route = Arc::new(Route { is_partial, remote_type, turn, ..Route::new(groups) });
        let mut routes = lock(&self.routes);
        if routes.len() >= ROUTES_MAX {
            routes.clear();
        }
        routes.insert(topic.clone(), Arc::clone(&route));
        Ok(route)
    }

    /// Returns the last known members of a group, if the name servers do not respond.
    pub(crate) fn members_in_outage(&self, name: &str) -> Option<BTreeMap<i64, String>> {
        let routes = self.is_unanswered.load(Ordering::Relaxed).then(|| lock(&self.routes))?;
        let groups =
            routes.values().flat_map(|route| route.groups.iter().map(|group| (route.queried, group)));
        let known = groups.filter(|(_, group)| group.name == name && !group.addresses.is_empty());
        known.max_by_key(|(queried, _)| *queried).map(|(_, group)| group.addresses.clone())
    }

    /// Looks up the routes of the own topics in the background. Other groups usually get a topic within moments, so the lookups are
    /// frequent after a change.
    pub(crate) async fn keep_fallbacks(self: Arc<Self>) {
        let topics = self.context.metadata.topics();
        let ordered = |configs: Vec<Arc<TopicConfig>>| {
            let may_be_ordered = |config: &Arc<TopicConfig>| {
                let (topic, kind) = (&config.topic_name, config.attributes.get(attributes::MESSAGE_TYPE));
                !(system_topic::is_system(topic.as_str()) || topic.is_retry() || topic.is_dlq())
                    && kind.is_none_or(|kind| !matches!(kind.as_str(), "NORMAL" | "DELAY" | "TRANSACTION"))
            };
            configs.into_iter().filter(may_be_ordered).map(|config| config.topic_name.clone())
        };
        let (mut due, mut revision) = (Vec::new(), topics.revision());
        let (mut pause, mut next_round) = (FALLBACK_TICK, Instant::now());
        loop {
            tick(FALLBACK_TICK).await;
            let known = std::mem::replace(&mut revision, topics.revision());
            if known != revision {
                due.extend(ordered(topics.put_since(known).unwrap_or_default()));
                due.drain(..due.len().saturating_sub(2 * topics.count()));
                (pause, next_round) = (FALLBACK_TICK, Instant::now());
            }
            if due.is_empty() && Instant::now() >= next_round {
                due.extend(ordered(topics.all()));
                lock(&self.fallbacks).retain(|topic, _| topics.get(topic).is_some());
                (pause, next_round) = ((2 * pause).min(FALLBACK_INTERVAL_MAX), Instant::now() + pause);
            }
            for _ in 0..FALLBACKS_PER_TICK {
                let Some(topic) = due.pop() else { break };
                match name_servers::route(&self.client, &self.context, &topic).await {
                    Lookup::Found(route) => {
                        drop(lock(&self.fallbacks).insert(topic, Arc::new(Route::new(groups_of(route)))))
                    }
                    Lookup::TopicNotExist => {}
                    _ => {
                        due.push(topic);
                        break;
                    }
                }
            }
        }
    }

    /// Stops refreshing and closes all connections.
    pub(crate) async fn close(&self) {
        let refreshes = lock(&self.refreshes).take();
        if let Some(mut refreshes) = refreshes {
            refreshes.shutdown().await;
        }
        self.client.close().await;
    }

    /// Returns the topic's configuration from the first member of its first registered group that responds.
    async fn remote_config(&self, topic: &Topic, groups: &[GroupQueues]) -> Option<TopicConfig> {
        let header = GetTopicConfigRequestHeader { topic: topic.clone() };
        let request = request::get_topic_config(&header);
        let addresses: Vec<&String> =
            groups.iter().find(|group| !group.addresses.is_empty())?.addresses.values().collect();
        for address in addresses {
            match Peer::new(&self.client, address, CONFIG_TIMEOUT).ask(request.clone()).await {
                Ok(config) => return Some(config),
                Err(quorate_client::Error::Invalid { .. }) => return None,
                Err(_) => {}
            }
        }
        None
    }
}

pub(crate) fn unknown_route(topic: &Topic) -> Error {
    Error::Unavailable(format!(
        "cannot find the route of topic {topic}: no name server is reachable and ready; check namesrvAddr"
    ))
}

fn groups_of(route: TopicRouteData) -> Vec<GroupQueues> {
    let mut members: HashMap<_, _> =
        route.broker_datas.into_iter().map(|group| (group.broker_name, group.broker_addrs)).collect();
    let mut groups: Vec<_> = (route.queue_datas.into_iter())
        .map(|queues| GroupQueues {
            addresses: members.remove(&queues.broker_name).unwrap_or_default(),
            name: queues.broker_name,
            perm: queues.perm,
            read_queue_nums: queues.read_queue_nums,
            write_queue_nums: queues.write_queue_nums,
            outage: None,
        })
        .collect();
    if let Some(order) = route.order_topic_conf.as_deref().and_then(parse_order) {
        apply_order(&mut groups, order);
    }
    groups.sort_by(|one, other| one.name.cmp(&other.name));
    groups
}

/// Parses `broker-a:8;broker-b:8`. Returns `None` if the text is invalid or names no queue.
fn parse_order(text: &str) -> Option<BTreeMap<&str, u16>> {
    let entries = text.split(';').map(str::trim).filter(|entry| !entry.is_empty()).map(|entry| {
        let (name, queues) = entry.rsplit_once(':')?;
        Some((name, queues.parse().ok()?))
    });
    entries.collect::<Option<BTreeMap<_, u16>>>().filter(|order| order.values().any(|queues| *queues > 0))
}

/// Makes exactly the queues of `order` writable, as remoting producers do.
fn apply_order(groups: &mut Vec<GroupQueues>, mut order: BTreeMap<&str, u16>) {
    for group in groups.iter_mut() {
        group.write_queue_nums = order.remove(group.name.as_str()).unwrap_or(0).into();
        if group.write_queue_nums > 0 && !group.perm.writable() {
            (group.perm, group.outage) = (Perm(group.perm.0 | Perm::WRITE.0), Some(Outage::ReadOnly));
        }
    }
    groups.extend(order.into_iter().filter(|(_, queues)| *queues > 0).map(|(name, queues)| GroupQueues {
        name: name.to_owned(),
        perm: Perm::WRITE,
        read_queue_nums: 0,
        write_queue_nums: queues.into(),
        addresses: BTreeMap::new(),
        outage: Some(Outage::Unregistered),
    }));
}

/// Returns the writable queue with this index.
pub(crate) fn nth<'a>(
    groups: impl Iterator<Item = &'a GroupQueues>,
    mut index: u64,
) -> Option<(&'a GroupQueues, u32)> {
    for group in groups {
        match index.checked_sub(group.writable().into()) {
            Some(rest) => index = rest,
            None => return Some((group, u32::try_from(index).ok()?)),
        }
    }
    None
}

/// The jump consistent hash of Lamping and Veach, with the arithmetic of Guava's `Hashing.consistentHash`. Apache RocketMQ's
/// proxy uses that, so a message group keeps its queue in a migration.
#[expect(clippy::cast_possible_truncation, reason = "Java's conversions are part of the function")]
pub(crate) fn consistent_hash(key: i64, buckets: u64) -> u64 {
    let (mut state, mut bucket) = (key.cast_unsigned(), 0_u32);
    loop {
        state = state.wrapping_mul(2_862_933_555_777_941_757).wrapping_add(1);
        let fraction = f64::from(((state >> 33) as i32).wrapping_add(1)) / f64::from(1_u32 << 31);
        match u32::try_from((f64::from(bucket + 1) / fraction) as i32) {
            Ok(next) if u64::from(next) < buckets.min(1 << 30) => bucket = next,
            _ => return bucket.into(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_consistent_hash_equals_guavas() {
        let buckets = [0, 1, 2, 3, 4, 5].map(|key| consistent_hash(key, 100));
        assert_eq!(buckets, [0, 55, 62, 8, 45, 59]);
        assert_eq!([consistent_hash(-1, 0), consistent_hash(-1, 1)], [0, 0]);
    }

    #[test]
    fn an_invalid_or_empty_order_is_ignored() {
        assert_eq!(parse_order("b:2; a:8;"), Some(BTreeMap::from([("a", 8), ("b", 2)])));
        for text in ["", "a", "a:8;b", "a:-1", "a:0", "a:99999999"] {
            assert_eq!(parse_order(text), None, "{text}");
        }
    }
}
