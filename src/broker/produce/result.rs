//! The result of a send.

use std::net::SocketAddr;
use std::sync::Arc;

use quorate_base::message::OffsetMessageId;
use quorate_base::model::QueueId;
use quorate_config::{BrokerConfig, Loaded};
use quorate_protocol::remoting::header::SendMessageResponseHeader;
use quorate_replication::Copied;
use quorate_store::Appended;

use crate::throttle::send::Pace;

/// How durable a stored message is. Source: RocketMQ `SendStatus`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum SendStatus {
    Ok,
    FlushDiskTimeout,
    FlushSlaveTimeout,
    SlaveNotAvailable,
}

impl From<Copied> for SendStatus {
    fn from(copied: Copied) -> Self {
        match copied {
            Copied::Yes => Self::Ok,
            Copied::NoSlave => Self::SlaveNotAvailable,
            Copied::Late => Self::FlushSlaveTimeout,
        }
    }
}

#[derive(Debug)]
pub(crate) struct SendResult {
    pub(crate) status: SendStatus,
    pub(crate) header: SendMessageResponseHeader,
    /// The configuration that applied to the send. Responses include its region and trace settings.
    pub(crate) config: Arc<Loaded<BrokerConfig>>,
    pub(crate) pace: Pace,
}

/// What the producer learns about its message besides the position.
#[derive(Debug)]
pub(super) struct Receipt {
    /// The destination queue, also for a message that is stored in a system topic first.
    pub(super) queue_id: QueueId,
    pub(super) unique_key: Option<String>,
    pub(super) recall_handle: Option<String>,
}

impl Receipt {
    /// `stored` is `None` for a reply that was not stored. Clients require an ID and an offset even then.
    pub(super) fn result(
        self,
        config: Arc<Loaded<BrokerConfig>>,
        status: SendStatus,
        host: SocketAddr,
        stored: Option<&Appended>,
    ) -> SendResult {
        let header = SendMessageResponseHeader {
            msg_id: stored.map_or_else(|| "0".into(), |stored| message_ids(host, stored)),
            queue_id: i32::try_from(self.queue_id.0).unwrap_or(i32::MAX),
            queue_offset: stored.map_or(0, |stored| i64::try_from(stored.queue_offset.0).unwrap_or(i64::MAX)),
            transaction_id: self.unique_key,
            batch_uniq_id: None,
            recall_handle: self.recall_handle,
        };
        SendResult { status, header, config, pace: Pace::default() }
    }
}

/// Returns the offset message IDs of all records, separated by commas.
fn message_ids(host: SocketAddr, appended: &Appended) -> String {
    let mut ids = String::with_capacity(33 * (1 + appended.others.len()));
    for start in std::iter::once(&0).chain(&appended.others) {
        if !ids.is_empty() {
            ids.push(',');
        }
        OffsetMessageId { host, offset: appended.position.plus(u64::from(*start)) }.append_to(&mut ids);
    }
    ids
}
