//! Which topics and groups are lite, and the queue that a request names.

use quorate_base::model::attributes;
use quorate_base::model::{Group, SubscriptionGroupConfig, Topic, TopicConfig, lite};

use crate::context::Context;
use crate::error::Error;

const DEFAULT_CLIENT_QUOTA: usize = 2000;

/// The attributes of a group that consumes lite topics.
#[derive(Debug, Clone)]
pub(crate) struct Binding {
    pub(crate) parent: Topic,
    /// It receives all lite topics of the parent.
    pub(crate) is_wildcard: bool,
    /// A new subscriber evicts the previous one.
    pub(crate) is_exclusive: bool,
    pub(crate) rewinds_at_eviction: bool,
    pub(crate) rewinds_at_unsubscription: bool,
    /// The lite topics of one client.
    pub(crate) client_quota: usize,
}

impl Binding {
    pub(crate) fn of(group: &SubscriptionGroupConfig) -> Option<Self> {
        let value = |key: &str| group.attributes.get(key).map(String::as_str);
        let is_true = |key| value(key).is_some_and(|value| value.eq_ignore_ascii_case("true"));
        Some(Self {
            parent: Topic::new(value("lite.bind.topic").filter(|topic| !topic.is_empty())?),
            is_wildcard: value("lite.sub.wildcard").is_some(),
            is_exclusive: value("lite.sub.model") == Some("Exclusive"),
            rewinds_at_eviction: is_true("lite.sub.reset.offset.exclusive"),
            rewinds_at_unsubscription: is_true("lite.sub.reset.offset.unsubscribe"),
            client_quota: value("lite.sub.client.quota")
                .and_then(|quota| quota.parse().ok())
                .unwrap_or(DEFAULT_CLIENT_QUOTA),
        })
    }

    /// Fails unless a group is bound to this topic, and that has lite topics.
    pub(crate) fn to(topic: &TopicConfig, group: &SubscriptionGroupConfig) -> Result<Self, Error> {
        let (name, group_name) = (&topic.topic_name, &group.group_name);
        if !is_parent(topic) {
            return Err(Error::InvalidParameter(format!("topic {name} does not have message.type=LITE")));
        }
        let binding = Self::of(group).filter(|binding| binding.parent == *name);
        binding.ok_or_else(|| {
            Error::InvalidParameter(format!("group {group_name} does not have lite.bind.topic={name}"))
        })
    }
}

pub(crate) fn is_parent(topic: &TopicConfig) -> bool {
    topic.attributes.get(attributes::MESSAGE_TYPE).is_some_and(|message_type| message_type == "LITE")
}

/// Source of what counts as a name: RocketMQ `LiteUtil`.
fn given(name: Option<&str>) -> Option<&str> {
    name.filter(|name| !name.trim().is_empty())
}

/// For a request that cannot take a lite topic, and would otherwise act on its parent.
pub(crate) fn refuse(name: Option<&str>) -> Result<(), Error> {
    given(name).map_or(Ok(()), |name| Err(Error::NotBuilt(format!("the lite topic {name} in this request"))))
}

impl Context {
    pub(crate) fn require_light_queues(&self) -> Result<(), Error> {
        let config = self.config();
        match config.enable_lmq && config.enable_multi_dispatch {
            true => Ok(()),
            false => Err(Error::IllegalOperation(
                "lite topics need enableLmq=true and enableMultiDispatch=true".into(),
            )),
        }
    }

    /// Returns the queue of a lite topic, or `None` if a request names none.
    pub(crate) fn lite_queue(&self, parent: &Topic, name: Option<&str>) -> Result<Option<Topic>, Error> {
        let Some(name) = given(name) else { return Ok(None) };
        if !is_parent(&*self.topic(parent)?) {
            return Err(Error::NotBuilt(format!(
                "the lite topic {name} of a topic without message.type=LITE"
            )));
        }
        self.require_light_queues()?;
        lite::check_name(name).map_err(Error::MessageIllegal)?;
        Ok(Some(lite::queue(parent, name)))
    }
}

/// Returns the binding of a group, if it has an effect.
pub(crate) fn of_group(context: &Context, group: &Group) -> Option<Binding> {
    Binding::of(&*context.metadata.groups().get(group)?)
        .filter(|binding| has_lite_topics(context, &binding.parent))
}

pub(crate) fn has_lite_topics(context: &Context, topic: &Topic) -> bool {
    context.metadata.topics().get(topic).is_some_and(|config| is_parent(&config))
}

/// Returns the groups that receive the lite topics of a topic.
pub(crate) fn bound_groups(context: &Context, parent: &Topic) -> Vec<(Group, Binding)> {
    if !has_lite_topics(context, parent) {
        return Vec::new();
    }
    let groups = context.metadata.groups().all().into_iter();
    let bound = groups.filter_map(|config| Some((config.group_name.clone(), Binding::of(&config)?)));
    bound.filter(|(_, binding)| binding.parent == *parent).collect()
}
