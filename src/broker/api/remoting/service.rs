//! Receives requests from the remoting server, and checks the limits that all of them share.

use std::sync::Arc;

use super::dispatch::dispatch;
use crate::broker::clients::heartbeat;
use crate::broker::error::Error;
use crate::broker::state::Broker;
use crate::model::limits::{self, Exceeded};
use crate::remoting::{Answer, Command, Connection, RequestCode, Service};

/// The remoting service of a broker, on one of its two ports.
pub(crate) struct BrokerService {
    pub(crate) broker: Arc<Broker>,
    pub(crate) port: Port,
}

/// The port that received a request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Port {
    /// `listenPort`, for all requests.
    Main,
    /// `listenPort` - 2, the VIP channel. It rejects pulls, so that they never delay a send.
    Fast,
}

impl Service for BrokerService {
    async fn call(&self, connection: &Connection, request: Command) -> Answer {
        use crate::remoting::RequestCode::{LitePullMessage, PullMessage};
        let is_pull = matches!(request.request_code(), Some(PullMessage | LitePullMessage));
        if self.port == Port::Fast && is_pull {
            return Answer::Now(Error::UnknownRequest(request.code).into());
        }
        if let Err(exceeded) = check_request(&request) {
            return Answer::Now(Error::from(exceeded).into());
        }
        let timer = self.broker.stats.requests.start(&request);
        timer.until(dispatch(&self.broker, connection, request).await)
    }

    fn closed(&self, connection: &Connection) {
        self.broker.offsets.cursors.closed(connection.id());
        for changed in self.broker.clients.closed(connection.id()) {
            heartbeat::notify(&self.broker.context, &changed);
        }
    }
}

/// Checks the limits that all requests share, before a request is handled or forwarded.
fn check_request(request: &Command) -> Result<(), Exceeded> {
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
        Some(Code::UpdateBrokerConfig | Code::UpdateColdDataFlowCtrConfig) => {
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
