//! Remembers which dead letters were redelivered, in a group with a tier.
//!
//! Otherwise the only record of a redelivery is its copy in the message index, which covers the local log alone.

use quorate_base::message::Record;
use quorate_base::model::{FeatureLevel, Topic};
use quorate_protocol::remoting::body::Redelivered;
use quorate_protocol::remoting::header::GetRedeliveredRequestHeader;

use crate::context::history_change::Guarded;
use crate::context::{Context, tombstones};
use crate::error::Error;

fn is_recorded(context: &Context, topic: &Topic) -> bool {
    context.may_write(FeatureLevel::V3)
        && (context.config().has_tier() || context.metadata.history().view().is_tiered(topic))
}

/// Call this after the copy of a dead letter is committed.
pub(super) async fn record(context: &Context, letter: &Record<'_>) -> Result<(), Error> {
    let (topic, mut guarded) = (Topic::new(letter.topic), Guarded::default());
    guarded.watch(context, &topic);
    if is_recorded(context, &topic) && !tombstones::voids(context, &topic, letter) {
        guarded.change.redelivered.insert(topic, letter.queue_offset.0);
    }
    guarded.commit(context).await
}

pub(crate) fn get(
    context: &Context,
    GetRedeliveredRequestHeader { topic, offset }: &GetRedeliveredRequestHeader,
) -> Redelivered {
    let is_marked = context
        .metadata
        .history()
        .view()
        .topics
        .get(topic)
        .is_some_and(|history| history.is_redelivered(*offset));
    Redelivered { redelivered: (is_marked || is_recorded(context, topic)).then_some(is_marked) }
}
