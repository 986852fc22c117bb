//! Copies the master's topic starts (30062).

use super::requests::{call, read, successful};
use super::tables;
use crate::broker::context::Context;
use crate::metadata::{HistoryChange, MetadataCommand};
use crate::remoting::body::TopicStartTable;
use crate::remoting::{Client, Command, RequestCode, ResponseCode};

/// Replaces this slave's topic starts with the master's. It logs a failure once, and does not hold up the other metadata.
pub(super) async fn copy(context: &Context, client: &Client, address: &str, reported: &mut Option<String>) {
    let copied = fetch(client, address).await.and_then(|theirs| {
        let change = context.metadata.history().view().change_to(theirs.starts);
        if change == HistoryChange::default() {
            return Ok(());
        }
        tables::change_all(context, &[MetadataCommand::ChangeHistory(Box::new(change))])
    });
    if let Some(reason) = copied.as_ref().err().filter(|reason| reported.as_ref() != Some(reason)) {
        tracing::warn!(reason, "cannot copy the master's topic starts; keeping the last copy");
    }
    *reported = copied.err();
}

async fn fetch(client: &Client, address: &str) -> Result<TopicStartTable, String> {
    let code = RequestCode::GetTopicStarts;
    let response = call(client, address, Command::request(code)).await?;
    // Apache RocketMQ and older releases have no topic starts.
    if response.response_code() == Some(ResponseCode::RequestCodeNotSupported) {
        return Ok(TopicStartTable::default());
    }
    read(address, code, &successful(address, code, response)?)
}
