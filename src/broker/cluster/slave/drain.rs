//! Copies the master's drain (30041), so that a promoted slave continues it.

use super::requests::{call, read, successful};
use super::tables;
use crate::broker::context::Context;
use crate::metadata::MetadataCommand;
use crate::model::Drain;
use crate::remoting::body::GroupState;
use crate::remoting::{Client, Command, RequestCode, ResponseCode};

/// Logs a failure once, and does not hold up the other metadata.
pub(super) async fn copy(context: &Context, client: &Client, address: &str, reported: &mut Option<String>) {
    let copied = fetch(client, address).await.and_then(|theirs| match theirs == context.drain() {
        true => Ok(()),
        false => tables::change_all(context, &[MetadataCommand::set_drain(theirs)]),
    });
    if let Some(reason) = copied.as_ref().err().filter(|reason| reported.as_ref() != Some(reason)) {
        tracing::warn!(reason, "cannot learn whether the master is draining; keeping the last state");
    }
    *reported = copied.err();
}

async fn fetch(client: &Client, address: &str) -> Result<Option<Drain>, String> {
    let code = RequestCode::GetGroupState;
    let response = call(client, address, Command::request(code)).await?;
    // Apache RocketMQ and older releases do not drain.
    if response.response_code() == Some(ResponseCode::RequestCodeNotSupported) {
        return Ok(None);
    }
    read::<GroupState>(address, code, &successful(address, code, response)?).map(|state| state.drain)
}
