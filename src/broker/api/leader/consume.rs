//! POP, pulls and offsets.

use std::sync::Arc;

use bytes::Bytes;
use quorate_base::message;
use quorate_base::model::SubscriptionGroupConfig;
use quorate_metadata::trail::TrailFilter;
use quorate_protocol::remoting::body::BatchAckMessageRequestBody;
use quorate_protocol::remoting::header::{
    AckMessageRequestHeader, ChangeInvisibleTimeRequestHeader, ChangeInvisibleTimeResponseHeader,
    ConsumerSendMsgBackRequestHeader, GetMaxOffsetRequestHeader, GetMinOffsetRequestHeader,
    GetSubscriptionGroupConfigRequestHeader, NotificationRequestHeader, NotificationResponseHeader,
    OffsetResponseHeader, PopMessageRequestHeader, PullMessageRequestHeader,
    QueryConsumerOffsetRequestHeader, SearchOffsetRequestHeader, UpdateConsumerOffsetRequestHeader,
};
use quorate_protocol::remoting::{Command, RequestCode, ResponseCode};

use super::{Operation, Origin};
use crate::api::remoting::commits::OF_CONSUMER;
use crate::api::remoting::pop::{ABANDON, CHECK_OFFSET, IS_ACKED, LITE_CLIENT, REJECT_STALE, RENEW, UNTRIED};
use crate::consume::numbers::{queue_id, signed};
use crate::consume::offsets::queue;
use crate::consume::pop::{IfStale, PopResult, PopStatus};
use crate::consume::pull::decision::PullStatus;
use crate::consume::pull::response::PullResult;
use crate::consume::retry;
use crate::error::Error;
use crate::lite::{Evicted, LiteSync};
use crate::manage::groups;
use crate::outcome::Outcome;
use quorate_base::model::{Group, Topic};

/// Implements operations whose request is their header and an optional flag, and whose only result code is `Success`.
macro_rules! by_header {
    ($($header:ty: $code:ident $(+ $flag:ident)? -> $output:ty,
        |$this:ident, $origin:ident| $execute:expr, |$response:pat_param| $decode:expr;)+) => {$(
        impl Operation for $header {
            type Output = $output;

            fn code(&self) -> RequestCode {
                RequestCode::$code
            }

            async fn execute(&self, $origin: &Origin<'_>) -> Result<Outcome<$output>, Error> {
                let $this = self.clone();
                Ok($execute)
            }

            fn encode(&self, request: Command) -> Command {
                request.with_header(self)$(.with_field($flag, "true"))?
            }

            fn decode(&self, $response: Command) -> Result<$output, Error> {
                Ok($decode)
            }
        }
    )+};
}

by_header! {
    AckMessageRequestHeader: AckMessage + REJECT_STALE -> (),
        |header, origin| origin.broker.pop.ack(IfStale::Reject, header)?.await?.into(),
        |_| ();
    ChangeInvisibleTimeRequestHeader: ChangeMessageInvisibletime + REJECT_STALE -> ChangeInvisibleTimeResponseHeader,
        |header, origin| Outcome::pending(origin.broker.pop.change_invisible_time(IfStale::Reject, header)?),
        |response| response.header()?;
    NotificationRequestHeader: Notification -> NotificationResponseHeader,
        |header, origin| Outcome::pending(origin.broker.pop.notification(&origin.caller, header).await?),
        |response| response.header()?;
    ConsumerSendMsgBackRequestHeader: ConsumerSendMsgBack -> (),
        |header, origin| {
            let permission = origin.record_permission(RequestCode::ConsumerSendMsgBack);
            let (broker, attempt) = (origin.broker, origin.attempt()?);
            let payer = origin.payer();
            let sender = (&origin.caller, payer.as_deref());
            retry::send_back(&broker.deferred, &broker.idempotence, &broker.clients, &permission, header, attempt, sender).await?.into()
        },
        |_| ();
    GetSubscriptionGroupConfigRequestHeader: GetSubscriptiongroupConfig -> SubscriptionGroupConfig,
        |header, origin| Outcome::pending(groups::get(origin.broker.admin(), header.group)),
        |response| response.json()?;
    GetMinOffsetRequestHeader: GetMinOffset -> i64,
        |header, origin| signed(queue::min(&origin.broker.context, &header)?.0).into(),
        |response| response.header::<OffsetResponseHeader>()?.offset;
    GetMaxOffsetRequestHeader: GetMaxOffset -> i64,
        |header, origin| {
            let issued = origin.broker.offsets.cursors.issuing(&origin.caller, &header.topic, queue_id(header.queue_id)?);
            signed(queue::max(&origin.broker.context, &header).inspect(|max| issued(*max))?.0).into()
        },
        |response| response.header::<OffsetResponseHeader>()?.offset;
    SearchOffsetRequestHeader: SearchOffsetByTimestamp -> i64,
        |header, origin| {
            let issued = origin.broker.offsets.cursors.issuing(&origin.caller, &header.topic, queue_id(header.queue_id)?);
            signed(queue::search(&origin.broker.context, header)?.await.inspect(|found| issued(*found))?.0).into()
        },
        |response| response.header::<OffsetResponseHeader>()?.offset;
}

/// Commits an offset.
pub(crate) struct CommitOffset {
    pub(crate) header: UpdateConsumerOffsetRequestHeader,
    /// Whether this replica has checked that the offset is not stale. It cannot for another group, whose leader then does.
    pub(crate) is_checked: bool,
}

impl Operation for CommitOffset {
    type Output = ();

    fn code(&self) -> RequestCode {
        RequestCode::UpdateConsumerOffset
    }

    async fn execute(&self, origin: &Origin<'_>) -> Result<Outcome<()>, Error> {
        Ok(origin
            .broker
            .offsets
            .commit(&origin.caller, self.header.clone(), None, None, &[TrailFilter::Unrecorded])
            .await?
            .map(drop))
    }

    fn encode(&self, request: Command) -> Command {
        let request = request.with_header(&self.header);
        if self.is_checked { request } else { request.with_field(OF_CONSUMER, "true") }
    }

    fn decode(&self, _: Command) -> Result<(), Error> {
        Ok(())
    }
}

impl Operation for QueryConsumerOffsetRequestHeader {
    type Output = i64;

    fn code(&self) -> RequestCode {
        RequestCode::QueryConsumerOffset
    }

    async fn execute(&self, origin: &Origin<'_>) -> Result<Outcome<i64>, Error> {
        Ok(origin.broker.offsets.query_as(self.clone(), true)?.map(|offset| signed(offset.0)))
    }

    fn encode(&self, request: Command) -> Command {
        request.with_header(self).with_field(OF_CONSUMER, "true")
    }

    fn decode(&self, response: Command) -> Result<i64, Error> {
        Ok(response.header::<OffsetResponseHeader>()?.offset)
    }
}

/// A pop of a topic, or of the lite topics that a client subscribes to.
pub(crate) struct PopMessages<'a> {
    pub(crate) header: PopMessageRequestHeader,
    pub(crate) lite_client: Option<&'a str>,
}

impl Operation for PopMessages<'_> {
    type Output = PopResult;

    fn code(&self) -> RequestCode {
        RequestCode::PopMessage
    }

    async fn execute(&self, origin: &Origin<'_>) -> Result<Outcome<PopResult>, Error> {
        let select = self.lite_client.map(|client_id| origin.broker.lite.select(client_id));
        origin.broker.pop.pop(&origin.caller, self.header.clone(), select, origin.reader()).await
    }

    fn encode(&self, request: Command) -> Command {
        let request = request.with_header(&self.header);
        self.lite_client
            .into_iter()
            .fold(request, |request, client_id| request.with_field(LITE_CLIENT, client_id))
    }

    fn is_result(code: ResponseCode) -> bool {
        pop_status(code).is_some()
    }

    fn decode(&self, response: Command) -> Result<PopResult, Error> {
        let status = response.response_code().and_then(pop_status).unwrap_or(PopStatus::PollingTimeout);
        let header = if status == PopStatus::Found { response.header()? } else { Default::default() };
        let records = split_records(&response.body.to_bytes())?;
        let untried = response.ext_fields.get(UNTRIED).map(str::to_owned);
        let remark = response.remark.unwrap_or_default();
        let status =
            if status == PopStatus::PollingFull { PopStatus::of_polling_full(&remark) } else { status };
        Ok(PopResult { status, header, records, untried, remark })
    }
}

pub(crate) struct SyncLite<'a> {
    pub(crate) topic: &'a Topic,
    pub(crate) group: &'a Group,
    pub(crate) sync: LiteSync,
}

impl Operation for SyncLite<'_> {
    type Output = Evicted;

    fn code(&self) -> RequestCode {
        RequestCode::SyncLiteSubscription
    }

    async fn execute(&self, origin: &Origin<'_>) -> Result<Outcome<Evicted>, Error> {
        let lite = Arc::clone(&origin.broker.lite);
        Ok(Outcome::pending(lite.sync(self.topic.clone(), self.group.clone(), self.sync.clone())))
    }

    fn encode(&self, request: Command) -> Command {
        request
            .with_field("topic", self.topic.as_str())
            .with_field("consumerGroup", self.group.as_str())
            .with_json(&self.sync)
    }

    fn decode(&self, response: Command) -> Result<Evicted, Error> {
        Ok(response.json()?)
    }
}

fn pop_status(code: ResponseCode) -> Option<PopStatus> {
    match code {
        ResponseCode::Success => Some(PopStatus::Found),
        ResponseCode::PullNotFound => Some(PopStatus::NoNewMessage),
        ResponseCode::PollingTimeout => Some(PopStatus::PollingTimeout),
        ResponseCode::PollingFull => Some(PopStatus::PollingFull),
        _ => None,
    }
}

impl Operation for BatchAckMessageRequestBody {
    type Output = ();

    fn code(&self) -> RequestCode {
        RequestCode::BatchAckMessage
    }

    async fn execute(&self, origin: &Origin<'_>) -> Result<Outcome<()>, Error> {
        Ok(Outcome::pending(origin.broker.pop.batch_ack(IfStale::Reject, self.clone())?))
    }

    fn encode(&self, request: Command) -> Command {
        request.with_json(self).with_field(REJECT_STALE, "true")
    }

    fn decode(&self, _: Command) -> Result<(), Error> {
        Ok(())
    }
}

/// Fails as an acknowledgement of one message would. Returns whether the message is acknowledged already.
pub(crate) struct CheckAck {
    /// Names one delivery, with an empty bit set.
    pub(crate) delivery: BatchAckMessageRequestBody,
    pub(crate) offset: i64,
}

impl Operation for CheckAck {
    type Output = bool;

    fn code(&self) -> RequestCode {
        RequestCode::BatchAckMessage
    }

    async fn execute(&self, origin: &Origin<'_>) -> Result<Outcome<bool>, Error> {
        Ok(Outcome::pending(origin.broker.pop.check_ack(self.delivery.clone(), self.offset)?))
    }

    fn encode(&self, request: Command) -> Command {
        request.with_json(&self.delivery).with_field(CHECK_OFFSET, self.offset.to_string())
    }

    fn decode(&self, response: Command) -> Result<bool, Error> {
        Ok(response.ext_fields.is_true(IS_ACKED))
    }
}

/// Renews the invisible time of a whole delivery, and keeps its receipt handles valid.
pub(crate) struct Renew(pub(crate) ChangeInvisibleTimeRequestHeader);

impl Operation for Renew {
    type Output = ();

    fn code(&self) -> RequestCode {
        RequestCode::ChangeMessageInvisibletime
    }

    async fn execute(&self, origin: &Origin<'_>) -> Result<Outcome<()>, Error> {
        Ok(Outcome::pending(origin.broker.pop.renew(self.0.clone())?).map(drop))
    }

    fn encode(&self, request: Command) -> Command {
        request.with_header(&self.0).with_field(RENEW, "true")
    }

    fn decode(&self, _: Command) -> Result<(), Error> {
        Ok(())
    }
}

/// Gives back a message of a receive that its client has abandoned.
pub(crate) struct Abandon(pub(crate) ChangeInvisibleTimeRequestHeader);

impl Operation for Abandon {
    type Output = ();

    fn code(&self) -> RequestCode {
        RequestCode::ChangeMessageInvisibletime
    }

    async fn execute(&self, origin: &Origin<'_>) -> Result<Outcome<()>, Error> {
        Ok(Outcome::pending(Arc::clone(&origin.broker.pop).abandon(self.0.clone())))
    }

    fn encode(&self, request: Command) -> Command {
        request.with_header(&self.0).with_field(ABANDON, "true").with_field(REJECT_STALE, "true")
    }

    fn decode(&self, _: Command) -> Result<(), Error> {
        Ok(())
    }
}

impl Operation for PullMessageRequestHeader {
    type Output = PullResult;

    fn code(&self) -> RequestCode {
        RequestCode::PullMessage
    }

    async fn execute(&self, origin: &Origin<'_>) -> Result<Outcome<PullResult>, Error> {
        origin.broker.pulls.pull(&origin.caller, self.clone(), false, origin.reader(), None).await
    }

    fn encode(&self, request: Command) -> Command {
        request.with_header(self)
    }

    fn is_result(code: ResponseCode) -> bool {
        pull_status(code).is_some()
    }

    fn decode(&self, response: Command) -> Result<PullResult, Error> {
        let status = response.response_code().and_then(pull_status).unwrap_or(PullStatus::NoNewMessage);
        Ok(PullResult {
            status,
            header: response.header()?,
            remark: "",
            records: vec![response.body.to_bytes()],
        })
    }
}

fn pull_status(code: ResponseCode) -> Option<PullStatus> {
    use PullStatus::{Found, NoNewMessage, OffsetMoved, RetryImmediately};
    [Found, NoNewMessage, RetryImmediately, OffsetMoved]
        .into_iter()
        .find(|status| code == ResponseCode::from(*status))
}

/// Splits consecutive records without copying them.
pub(crate) fn split_records(bytes: &Bytes) -> Result<Vec<Bytes>, Error> {
    let mut rest = bytes.clone();
    message::records(bytes)
        .map(|record| Ok(rest.split_to(record.map_err(|error| Error::System(error.to_string()))?.total_size)))
        .collect()
}
