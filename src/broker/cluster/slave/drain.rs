//! Copies the master's drain (30041), so that a promoted slave continues it.

use quorate_metadata::MetadataCommand;
use quorate_protocol::remoting::body::GroupState;
use quorate_protocol::remoting::{Client, RequestCode};

use super::requests::ask_if_supported;
use super::tables;
use crate::context::Context;

pub(super) async fn copy(context: &Context, client: &Client, address: &str) -> Result<(), String> {
    let state: Option<GroupState> = ask_if_supported(client, address, RequestCode::GetGroupState).await?;
    let theirs = state.and_then(|state| state.drain);
    if theirs == context.drain() {
        return Ok(());
    }
    tables::change_all(context, &[MetadataCommand::set_drain(theirs)])
}
