//! Request-reply: delivers a consumer's reply to the producer that sent the request.
//!
//! The result reports whether the requester accepted the reply. Only then is it stored (`storeReplyMessageEnable`),
//! and a failure to store it does not change the result.
//!
//! Source: RocketMQ `ReplyMessageProcessor`.

use std::sync::Arc;

use quorate_base::message::{Properties, SysFlag, key};
use quorate_protocol::remoting::header::ReplyMessageRequestHeader;

use super::records::{Encoder, check_message};
use super::request::SendRequest;
use super::result::{Receipt, SendResult, SendStatus};
use super::{routing, send};
use crate::caller::Caller;
use crate::clients::channel::ReplyPush;
use crate::clients::relay::Relay;
use crate::clients::reply_address::ReplyAddress;
use crate::context::Context;
use crate::deferred::target::Target;
use crate::error::Error;

/// Validates a reply. The returned future delivers and stores it.
pub(crate) async fn send_reply(
    context: &Arc<Context>,
    relay: &Arc<Relay>,
    caller: &Caller,
    request: SendRequest<'_>,
) -> Result<impl Future<Output = Result<SendResult, Error>> + use<>, Error> {
    send::check_not_empty(&request.body)?;
    routing::check_started(context, &context.config())?;
    send::check_body(&context.config(), &request)?;
    let SendRequest { header, body, payer, .. } = request;
    if !SysFlag(header.sys_flag).is_queued() {
        return Err(Error::MessageIllegal(format!(
            "sysFlag {} marks the reply as transactional; send it without a transaction",
            header.sys_flag
        )));
    }
    let (topic, _) = routing::find_or_create_topic(context, &header).await?;
    let queue_id = routing::choose_queue(context, &header, &topic)?;
    let target = Target { topic: topic.topic_name.clone(), queue_id };
    let mut properties = Properties::of_client(header.properties.unwrap_or_default()).terminated();
    check_message(&target.topic, &properties)?;
    let requester = properties.get(key::REPLY_TO_CLIENT).map(str::to_owned);
    let encoder = Encoder { context, header: &header, born_host: caller.address };
    let stores = context.config().store_reply_message_enable;
    let draft =
        stores.then(|| encoder.single(&target, SysFlag(header.sys_flag), &body, &properties)).transpose()?;
    // Precedes the push, because a request that fails with `NotLeader` is executed again at the leader.
    let permit = context.replication.permit()?;
    let size = (1, draft.as_ref().map_or(body.len(), |draft| draft.len()));
    let pace = context.throttle.admit_send((caller, payer.as_deref()), &target.topic, size)?;

    let now_ms = context.clock.now_ms();
    if let Some(address) = &requester {
        properties.set(key::REPLY_TO_CLIENT, ReplyAddress::parse(address).client_id);
    }
    properties.set(key::PUSH_REPLY_TIME, &now_ms.to_string());
    let push = ReplyMessageRequestHeader {
        properties: Some(properties.as_str().to_owned()),
        producer_group: header.producer_group.into(),
        topic: header.topic,
        default_topic: header.default_topic.into(),
        default_topic_queue_nums: header.default_topic_queue_nums,
        queue_id: header.queue_id,
        sys_flag: header.sys_flag,
        born_timestamp: header.born_timestamp,
        flag: header.flag,
        reconsume_times: header.reconsume_times,
        unit_mode: header.unit_mode.unwrap_or(false),
        born_host: caller.address.to_string(),
        store_host: context.address.to_string(),
        store_timestamp: now_ms,
    };
    let (relay, context) = (Arc::clone(relay), Arc::clone(context));
    Ok(async move {
        let pushed = match requester {
            Some(id) => relay.push_reply(&id, ReplyPush::new(&push, body)).await,
            None => Err(format!("reply message properties[{}] is null", key::REPLY_TO_CLIENT)),
        };
        pushed.map_err(Error::System)?;
        let store = async { context.replication.append(permit, draft?).await.ok()?.committed().await.ok() };
        let stored = store.await;
        let receipt = Receipt { queue_id, unique_key: None, recall_handle: None };
        let result = receipt.result(context.config(), SendStatus::Ok, context.address, stored.as_ref());
        Ok(SendResult { pace, ..result })
    })
}
