//! The limits that all requests share.

use quorate_base::model::limits::{self, Exceeded};
use quorate_protocol::remoting::{Command, RequestCode};

/// Checks a request before it is handled or forwarded.
pub(crate) fn check_request(request: &Command) -> Result<(), Exceeded> {
    use RequestCode as Code;
    limits::HEADER_FIELDS.check(request.ext_fields.len())?;
    match request.request_code() {
        // Sends have stricter limits on topic and properties, with Apache RocketMQ's response codes.
        Some(
            Code::SendMessage
            | Code::SendMessageV2
            | Code::SendBatchMessage
            | Code::SendReplyMessage
            | Code::SendReplyMessageV2,
        ) => return Ok(()),
        Some(Code::UpdateBrokerConfig | Code::UpdateColdDataFlowCtrConfig | Code::UpdateQuota) => {
            limits::CONFIG_UPDATE.check(request.body.len())?;
        }
        _ => {}
    }
    let mut bytes = 0;
    for (key, value) in request.ext_fields.iter() {
        bytes += key.len() + value.len();
        // `groupName` is absent so that a group with any name can be deleted.
        match key {
            "topic" => limits::TOPIC_NAME.check_len(value)?,
            "group" | "consumerGroup" | "producerGroup" | "destGroup" => {
                limits::GROUP_NAME.check_len(value)?
            }
            "attemptId" => limits::ATTEMPT_ID.check_len(value)?,
            _ => {}
        }
    }
    limits::HEADER_BYTES.check(bytes)
}
