//! Finds the topics in which a key occurs.

use std::collections::BTreeSet;
use std::sync::Arc;

use quorate_base::message::key;
use quorate_base::model::Topic;
use quorate_protocol::remoting::body::KeyPlaces;

use super::records::{LOOKUP_MAX, WAITING_IN, decode, indexed, require_index};
use crate::context::Context;
use crate::context::reads::blocking_while_awaited;
use crate::context::requester::topic_of;
use crate::error::Error;
use crate::manage::topics::is_system;

/// Searches the local index, with one lookup for each topic.
pub(crate) async fn find(
    context: Arc<Context>,
    key: String,
    may_read: impl Fn(&Topic) -> bool + Send + 'static,
) -> Result<KeyPlaces, Error> {
    require_index(&context)?;
    blocking_while_awaited(move |awaited| {
        let (config, mut found, mut has_hidden_topics) = (context.config(), BTreeSet::new(), false);
        let all = context.metadata.topics().all().into_iter().map(|config| config.topic_name.clone());
        let is_plain = |topic: &Topic| !topic.is_retry() && !topic.is_dlq() && !is_system(&config, topic);
        for topic in all.filter(|topic| !is_system(&config, topic)).chain(WAITING_IN.map(Topic::new)) {
            awaited.check()?;
            has_hidden_topics = has_hidden_topics || (is_plain(&topic) && !may_read(&topic));
            let count_max = if is_plain(&topic) { 8 } else { LOOKUP_MAX };
            for bytes in indexed(&context, [topic].into_iter(), &key, count_max)?.0 {
                let record = decode(&bytes)?;
                let place = Topic::new(topic_of(&record));
                // A retry or a dead letter can outlast its message.
                found.extend(if is_plain(&place) {
                    Some(place)
                } else {
                    record.properties().get(key::RETRY_TOPIC).map(Topic::new)
                });
            }
        }
        found.retain(|topic| {
            is_plain(topic) && context.metadata.topics().get(topic).is_some() && may_read(topic)
        });
        let has_tier = !context.metadata.history().is_empty() && context.store().log().min().0 > 0;
        Ok(KeyPlaces { topics: found.into_iter().collect(), has_hidden_topics, has_tier })
    })
    .await
}
