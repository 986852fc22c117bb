//! Plans the changes of a topic's queue layout, which the name servers hold and producers follow.

use anyhow::Result;
use quorate_base::model::Topic;

use super::hosts::{Local, has_order, hosts, is_unused, moved_keys};
use super::part::Part;
use super::step::Field;
use super::{Action, Operation, Scope, Step};
use crate::client::Session;
use crate::ops::catalog::{Kind, writable_queues};
use crate::ops::order::{order_conf, with_queues};

/// Sets a layout, or deletes it. The scope is that of the topic's route.
pub(super) async fn put(
    session: &Session,
    scope: &Scope,
    topic: &Topic,
    wanted: Option<&str>,
) -> Result<Part> {
    let (found, hosts) = (order_conf(session, topic.as_str()).await?, hosts(session, scope, topic).await?);
    // Without a layout, producers use the writable queues in the order of the groups' names.
    let routed = hosts
        .iter()
        .fold(String::new(), |all, (name, config)| with_queues(&all, name, writable_queues(config)));
    let [before, after] =
        [found.as_deref(), wanted].map(|layout| layout.unwrap_or(&routed).trim_end_matches(';'));
    let mut part = Part::default();
    if before != after && has_order(session, scope, &hosts).await? && !is_unused(session, topic).await {
        part.risks.push(moved_keys(topic));
    }
    part.add(step(topic, found, wanted.map(str::to_owned)));
    Ok(part)
}

/// Keeps a layout in line with the write queues, unless the change names one.
pub(super) async fn follow(
    session: &Session,
    (order, named): (Option<bool>, Option<&str>),
    locals: &[Local<'_>],
    part: &mut Part,
) -> Result<()> {
    let is_named = order == Some(true) || named.is_some();
    let is_resized = |local: &&Local<'_>| {
        local.found.as_ref().is_none_or(|found| found.write_queue_nums != local.wanted.write_queue_nums)
    };
    let changed =
        Vec::from_iter(locals.iter().filter(|local| is_named || (local.wanted.order && is_resized(local))));
    let Some(topic) = changed.first().map(|local| &local.wanted.topic_name) else { return Ok(()) };
    let found = order_conf(session, topic.as_str()).await?;
    let mut wanted = found.clone().unwrap_or_default();
    for Local { target, wanted: config, .. } in changed {
        let queues = if target.state(session).await?.drain.is_some() { 0 } else { config.write_queue_nums };
        wanted = with_queues(&wanted, &target.name, queues);
    }
    let wanted = named.map_or(wanted, str::to_owned);
    if wanted.is_empty() || (found.is_none() && !is_named) {
        return Ok(());
    }
    // A layout can outlast its topic.
    let is_in_use = found.is_some() && locals.iter().all(|local| local.found.is_some());
    let step = step(topic, found, Some(wanted));
    if is_in_use && step.action != Action::Keep && !part.risks.contains(&moved_keys(topic)) {
        part.risks.push(moved_keys(topic));
    }
    part.add(step);
    Ok(())
}

fn step(topic: &Topic, found: Option<String>, wanted: Option<String>) -> Step {
    let mut fields = vec![Field { name: "orderConf".into(), from: found.into(), to: wanted.clone().into() }];
    fields.retain(|field| field.from != field.to);
    Step {
        action: Action::of_put(true, &fields),
        kind: Kind::Topic,
        name: topic.to_string(),
        targets: Vec::new(),
        fields,
        operation: Operation::PutLayout(topic.clone(), wanted),
    }
}
