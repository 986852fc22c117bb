//! Keeps an operator from removing a queue that a consumer group has not consumed.

use quorate_base::model::{QueueId, TopicConfig};

use crate::context::{Context, is_system_group};
use crate::error::Error;

/// Fails if lowering `readQueueNums` from `before` to `after` hides messages from a group that has offsets in the topic.
pub(super) fn check(context: &Context, before: &TopicConfig, after: &TopicConfig) -> Result<(), Error> {
    let (topic, offsets) = (&after.topic_name, context.metadata.offsets());
    for id in (after.read_queue_nums..before.read_queue_nums).map(QueueId) {
        let (min, max) = context.bounds(topic, id);
        for group in offsets.groups_of(topic).into_iter().filter(|group| !is_system_group(group)) {
            let next = offsets.get(&group, topic, id).unwrap_or_default().max(min);
            if next < max {
                return Err(Error::InvalidParameter(format!(
                    "cannot lower readQueueNums of {topic} to {}: group {group} has not consumed {} messages \
                     of queue {id}; lower only writeQueueNums first and wait for the group, or run \
                     skipAccumulatedMessage",
                    after.read_queue_nums,
                    max.0 - next.0
                )));
            }
        }
    }
    Ok(())
}
