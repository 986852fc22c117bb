//! Finds the groups that receive the lite topics of a parent.

use quorate_base::model::{Group, Topic};

use crate::context::Context;
use crate::context::lite_topics::{Binding, is_parent};

/// Returns the binding of a group, if it has an effect.
pub(super) fn binding(context: &Context, group: &Group) -> Option<Binding> {
    Binding::of(&*context.metadata.groups().get(group)?)
        .filter(|binding| has_lite_topics(context, &binding.parent))
}

pub(super) fn has_lite_topics(context: &Context, topic: &Topic) -> bool {
    context.metadata.topics().get(topic).is_some_and(|config| is_parent(&config))
}

/// Returns the groups that receive the lite topics of a topic.
pub(super) fn bound_groups(context: &Context, parent: &Topic) -> Vec<(Group, Binding)> {
    if !has_lite_topics(context, parent) {
        return Vec::new();
    }
    let groups = context.metadata.groups().all().into_iter();
    let bound = groups.filter_map(|config| Some((config.group_name.clone(), Binding::of(&config)?)));
    bound.filter(|(_, binding)| binding.parent == *parent).collect()
}
