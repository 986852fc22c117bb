//! Server-side assignment of queues to the members of a consumer group.
//!
//! Source: RocketMQ `QueryAssignmentProcessor`, `AllocateMessageQueueAveragely`,
//! `AllocateMessageQueueAveragelyByCircle`.

use std::collections::{BTreeSet, HashMap};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use quorate_base::env::lock;
use quorate_base::model::{Group, MessageQueue, Topic, TopicConfig, limits};
use quorate_client::Lookup;
use quorate_config as config;
use quorate_metadata::MetadataCommand;
use quorate_protocol::remoting::Client;
use quorate_protocol::remoting::body::{
    MessageModel, MessageQueueAssignment, MessageRequestMode, QueryAssignmentRequestBody,
    QueryAssignmentResponseBody, SetMessageRequestModeRequestBody, TopicRouteData,
};
use tokio::time::Instant;
use tracing::info;

use crate::caller::Caller;
use crate::clients::consumer_list::members;
use crate::clients::registry::Clients;
use crate::cluster::name_servers;
use crate::context::Context;
use crate::error::Error;

/// How long a route is cached. Consumers query their assignment every 20 s.
const ROUTE_LIFE: Duration = Duration::from_secs(5);
/// The limit of cached routes.
const ROUTES_MAX: usize = 10_000;

#[derive(Debug)]
pub(crate) struct Assignments {
    context: Arc<Context>,
    clients: Arc<Clients>,
    /// Calls the name servers and the other replicas.
    client: Client,
    routes: Mutex<HashMap<Topic, (Instant, Vec<MessageQueue>)>>,
}

/// Returns a consumer's queues. A result without assignments tells the consumer to keep its current ones.
pub(crate) fn query(
    assignments: &Arc<Assignments>,
    body: QueryAssignmentRequestBody,
) -> Result<impl Future<Output = Result<QueryAssignmentResponseBody, Error>> + use<>, Error> {
    limits::TOPIC_NAME.check_len(body.topic.as_str())?;
    limits::GROUP_NAME.check_len(body.consumer_group.as_str())?;
    limits::CLIENT_ID.check_len(&body.client_id)?;
    let assignments = Arc::clone(assignments);
    Ok(async move {
        let mode = assignments.mode(&body.topic, &body.consumer_group);
        let share = assignments.share(&body, &mode).await;
        let with_mode =
            |message_queue| MessageQueueAssignment { attachments: None, message_queue, mode: mode.mode };
        Ok(QueryAssignmentResponseBody {
            message_queue_assignments: share.map(|share| share.into_iter().map(with_mode).collect()),
        })
    })
}

/// Sets whether a group consumes a topic by pull or by POP.
pub(crate) fn set_mode(
    context: &Arc<Context>,
    caller: &Caller,
    mode: SetMessageRequestModeRequestBody,
) -> Result<impl Future<Output = Result<(), Error>> + use<>, Error> {
    if mode.topic.is_retry() {
        return Err(Error::NoPermission("retry topic is not allowed to set mode".into()));
    }
    if mode.mode == MessageRequestMode::Unknown {
        return Err(Error::InvalidParameter("the message request mode must be PULL or POP".into()));
    }
    limits::TOPIC_NAME.check_len(mode.topic.as_str())?;
    limits::GROUP_NAME.check_len(mode.consumer_group.as_str())?;
    context.topic(&mode.topic)?;
    let modes = context.metadata.request_modes();
    let known = modes.get(&mode.topic, &mode.consumer_group);
    if known
        .as_ref()
        .is_some_and(|known| (known.mode, known.pop_share_queue_num) != (mode.mode, mode.pop_share_queue_num))
    {
        caller
            .check_trusted(format_args!("a change of the request mode of group {}", mode.consumer_group))?;
    }
    let added = usize::from(known.is_none());
    limits::Table::RequestModes.limit().check_added(modes.count(), added).map_err(Error::full)?;
    let context = Arc::clone(context);
    Ok(async move {
        context.group(&mode.consumer_group).await?;
        let name = if mode.mode == MessageRequestMode::Pop { "POP" } else { "PULL" };
        info!(
            topic = %mode.topic,
            group = %mode.consumer_group,
            mode = %name,
            "message request mode updated"
        );
        context.change(MetadataCommand::PutRequestMode(mode)).await
    })
}

/// Returns a group to the default mode for a topic. Neither of them has to exist any more.
pub(crate) fn delete_mode(
    context: &Arc<Context>,
    SetMessageRequestModeRequestBody { topic, consumer_group: group, .. }: SetMessageRequestModeRequestBody,
) -> Result<impl Future<Output = Result<(), Error>> + use<>, Error> {
    limits::TOPIC_NAME.check_len(topic.as_str())?;
    limits::GROUP_NAME.check_len(group.as_str())?;
    let context = Arc::clone(context);
    Ok(async move {
        info!(%topic, %group, "deleting a message request mode");
        context.change(MetadataCommand::DeleteRequestMode { topic, group }).await
    })
}

impl Assignments {
    pub(crate) fn new(context: Arc<Context>, clients: Arc<Clients>) -> Self {
        Self { client: context.outgoing.client(), context, clients, routes: Mutex::default() }
    }

    /// Closes the connections to the name servers.
    pub(crate) async fn close(&self) {
        self.client.close().await;
    }

    fn mode(&self, topic: &Topic, group: &Group) -> SetMessageRequestModeRequestBody {
        self.context.metadata.request_modes().get(topic, group).unwrap_or_else(|| {
            let config = self.context.config();
            let mode = match config.default_message_request_mode {
                config::MessageRequestMode::Pop if !topic.is_retry() => MessageRequestMode::Pop,
                _ => MessageRequestMode::Pull,
            };
            SetMessageRequestModeRequestBody {
                consumer_group: group.clone(),
                mode,
                pop_share_queue_num: config.default_pop_share_queue_num,
                topic: topic.clone(),
            }
        })
    }

    async fn share(
        &self,
        body: &QueryAssignmentRequestBody,
        mode: &SetMessageRequestModeRequestBody,
    ) -> Option<BTreeSet<MessageQueue>> {
        let QueryAssignmentRequestBody { client_id, consumer_group, message_model, strategy_name, topic } =
            body;
        let queues = self.queues(topic).await?;
        match message_model {
            MessageModel::Broadcasting => return Some(queues.into_iter().collect()),
            MessageModel::Clustering => {}
            MessageModel::LiteSelective | MessageModel::Unknown => return None,
        }
        if !self.context.config().server_load_balancer_enable {
            return Some(queues.into_iter().collect());
        }
        let strategy = Strategy::named(strategy_name.as_deref()?)?;
        let members = members(&self.context, &self.clients, &self.client, consumer_group).await;
        let members: Vec<String> = members.into_iter().collect();
        if members.is_empty() {
            return None;
        }
        let share = match mode.mode {
            MessageRequestMode::Pop => {
                share_of_pop(strategy, client_id, &queues, &members, mode.pop_share_queue_num)
            }
            MessageRequestMode::Pull | MessageRequestMode::Unknown => {
                strategy.share(client_id, &queues, &members)
            }
        };
        Some(share.into_iter().collect())
    }

    /// Returns the readable queues of a topic on all brokers, sorted.
    async fn queues(&self, topic: &Topic) -> Option<Vec<MessageQueue>> {
        let known = self.lock().get(topic).cloned();
        if let Some((since, queues)) = &known
            && since.elapsed() < ROUTE_LIFE
        {
            return Some(queues.clone());
        }
        let route = match name_servers::of(&self.client, &self.context.config()).route(topic).await {
            Lookup::Found(route) => route,
            Lookup::Invalid => return None,
            Lookup::TopicNotExist => {
                self.lock().remove(topic);
                return None;
            }
            // Fall back to the cached route, and then to this broker's own queues.
            Lookup::Unavailable => {
                return known.map(|(_, queues)| queues).or_else(|| {
                    let config = self.context.metadata.topics().get(topic)?;
                    Some(own_queues(&config, &self.context.config().broker_name))
                });
            }
        };
        let queues = queues_of(topic, &route);
        let mut routes = self.lock();
        if routes.len() >= ROUTES_MAX {
            routes.clear();
        }
        routes.insert(topic.clone(), (Instant::now(), queues.clone()));
        Some(queues)
    }

    fn lock(&self) -> std::sync::MutexGuard<'_, HashMap<Topic, (Instant, Vec<MessageQueue>)>> {
        lock(&self.routes)
    }
}

/// Source: RocketMQ `MQClientInstance.topicRouteData2TopicSubscribeInfo`.
fn queues_of(topic: &Topic, route: &TopicRouteData) -> Vec<MessageQueue> {
    let readable = route.queue_datas.iter().filter(|queues| queues.perm.readable());
    let all = readable
        .flat_map(|queues| (0..queues.read_queue_nums).map(|id| queue(topic, &queues.broker_name, id)));
    all.collect::<BTreeSet<_>>().into_iter().collect()
}

fn own_queues(config: &TopicConfig, broker_name: &str) -> Vec<MessageQueue> {
    (0..config.read_queue_nums).map(|id| queue(&config.topic_name, broker_name, id)).collect()
}

fn queue(topic: &Topic, broker_name: &str, id: u32) -> MessageQueue {
    let queue_id = i32::try_from(id).unwrap_or(i32::MAX);
    MessageQueue { broker_name: broker_name.to_owned(), queue_id, topic: topic.clone() }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Strategy {
    /// Each member gets consecutive queues.
    Averagely,
    /// Round robin.
    ByCircle,
}

impl Strategy {
    fn named(name: &str) -> Option<Self> {
        match name {
            "AVG" => Some(Self::Averagely),
            "AVG_BY_CIRCLE" => Some(Self::ByCircle),
            _ => None,
        }
    }

    /// Returns the queues of a client, or none if it is not a member.
    fn share(self, client_id: &str, queues: &[MessageQueue], members: &[String]) -> Vec<MessageQueue> {
        let Some(index) = members.iter().position(|member| member == client_id) else { return Vec::new() };
        match self {
            Self::ByCircle => queues.iter().skip(index).step_by(members.len()).cloned().collect(),
            Self::Averagely => {
                let (each, more) = (queues.len() / members.len(), queues.len() % members.len());
                let count = each + usize::from(index < more);
                let start = index * each + index.min(more);
                queues.iter().skip(start).take(count).cloned().collect()
            }
        }
    }
}

/// Returns the queues of a POP consumer. Queue -1 stands for all queues of a broker.
fn share_of_pop(
    strategy: Strategy,
    client_id: &str,
    queues: &[MessageQueue],
    members: &[String],
    shared: i32,
) -> Vec<MessageQueue> {
    let shared = usize::try_from(shared).unwrap_or(0);
    if shared == 0 || shared >= members.len().saturating_sub(1) {
        return queues.iter().map(|queue| MessageQueue { queue_id: -1, ..queue.clone() }).collect();
    }
    let Some(index) = members.iter().position(|member| member == client_id) else { return Vec::new() };
    if members.len() > queues.len() {
        // With more members than queues, every member still gets one.
        return queues.get(index % queues.len().max(1)).cloned().into_iter().collect();
    }
    // A member also gets the queues of the members that follow it.
    let followers = (0..=shared).map(|next| &members[(index + next) % members.len()]);
    followers.flat_map(|member| strategy.share(member, queues, members)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ids(share: &[MessageQueue]) -> Vec<i32> {
        share.iter().map(|queue| queue.queue_id).collect()
    }

    fn some(count: u32) -> (Vec<MessageQueue>, Vec<String>) {
        let config = TopicConfig::new(Topic::new("T"), count, quorate_base::model::Perm::READ_WRITE);
        (own_queues(&config, "b"), ["a", "b", "c"].map(str::to_owned).to_vec())
    }

    /// As `AllocateMessageQueueAveragely` and `AllocateMessageQueueAveragelyByCircle` do.
    #[test]
    fn queues_are_shared_out_as_java_does() {
        let (queues, members) = some(8);
        for (strategy, shares) in [
            (Strategy::Averagely, [&[0, 1, 2][..], &[3, 4, 5], &[6, 7]]),
            (Strategy::ByCircle, [&[0, 3, 6][..], &[1, 4, 7], &[2, 5]]),
        ] {
            for (member, share) in members.iter().zip(shares) {
                assert_eq!(ids(&strategy.share(member, &queues, &members)), share, "{strategy:?} {member}");
            }
            assert!(strategy.share("x", &queues, &members).is_empty());
        }
        let (queues, members) = some(2);
        assert_eq!(ids(&Strategy::Averagely.share("b", &queues, &members)), [1]);
        assert!(Strategy::Averagely.share("c", &queues, &members).is_empty());
    }

    #[test]
    fn poppers_share_queues() {
        let (queues, members) = some(6);
        let share =
            |client, shared| ids(&share_of_pop(Strategy::Averagely, client, &queues, &members, shared));
        assert_eq!(share("a", 0), [-1; 6]);
        assert_eq!(share("a", 2), [-1; 6]);
        assert_eq!(share("a", 1), [0, 1, 2, 3]);
        assert_eq!(share("c", 1), [4, 5, 0, 1]);
        let (queues, members) = some(2);
        assert_eq!(ids(&share_of_pop(Strategy::Averagely, "c", &queues, &members, 1)), [0]);
    }
}
