//! The history of a message, the causes of a group's lag, and the actions on them.

use quorate_base::model::{Group, Topic};
use quorate_protocol::remoting::header::SkipMessageRequestHeader;
use serde::Deserialize;
use serde_json::{Value, json};

use super::call::{Call, failure};
use super::error::Result;
use super::groups::Named;
use crate::client::Problems;
use crate::ops::{explain, message_history};

/// A failure is a warning, unless nothing else is known.
pub(super) fn report(call: &mut Call, problems: &Problems, is_empty: bool) -> Result<()> {
    match failure(problems) {
        Some(error) if is_empty => return Err(error),
        Some(error) => call.warnings.push(error.message),
        None => {}
    }
    Ok(())
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct OfMessage {
    topic: Option<Topic>,
    /// A message ID or a key.
    key: String,
}

pub(super) async fn history(call: &mut Call, OfMessage { topic, key }: OfMessage) -> Result<Value> {
    let mut problems = Problems::default();
    let search = message_history::find(&call.session(), topic.as_ref(), key.trim(), &mut problems).await?;
    report(call, &problems, search.messages.is_empty())?;
    call.warnings.extend(search.omitted.iter().map(|omitted| format!("the search has omitted {omitted}")));
    Ok(json!({ "messages": search.messages }))
}

pub(super) async fn lag(call: &mut Call, Named { name }: Named) -> Result<Value> {
    let (session, mut problems) = (call.session(), Problems::default());
    let brokers = session.broker_groups(None).await?;
    let lag = explain::lag(&session, &brokers, Some(&name), explain::AFTER, &mut problems).await;
    report(call, &problems, problems.errors().len() == brokers.len())?;
    Ok(json!(lag))
}

#[derive(Debug, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub(super) struct Skip {
    group: Group,
    topic: Topic,
    broker_name: String,
    queue_id: i32,
    offset: u64,
    dead_letter: bool,
}

pub(super) async fn skip(call: &mut Call, request: Skip) -> Result<Value> {
    let Skip { group, topic, broker_name, queue_id, offset, dead_letter } = request;
    let header = SkipMessageRequestHeader { group, topic, queue_id, offset, dead_letter };
    explain::skip(&call.session(), &broker_name, &header).await?;
    Ok(json!({}))
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Pause {
    group: Group,
    topic: Topic,
    paused: bool,
}

pub(super) async fn pause(call: &mut Call, Pause { group, topic, paused }: Pause) -> Result<Value> {
    let mut problems = Problems::default();
    let done = explain::pause(&call.session(), (&group, &topic), paused, &mut problems).await?;
    let mut response = call.conclude(&done, problems)?;
    response["fetched"] =
        json!(if paused { explain::fetched(&call.session(), &group, &topic).await } else { Some(0) });
    Ok(response)
}
