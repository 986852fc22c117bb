//! Which handler serves which request code: the table to look a code up in. The first column, [`who`], says which
//! replica of a group answers; the second, [`handle`], how.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::{Instant, timeout_at};

use crate::broker::clients::{callbacks, consumer_list, heartbeat, relay};
use crate::broker::cluster::forward;
use crate::broker::cluster::forward::Effect;
use crate::broker::consume::offsets::{commits, cursors};
use crate::broker::consume::{assignment, locks, offsets, pop, pull, retry};
use crate::broker::context::ha;
use crate::broker::deferred::{timer, transaction};
use crate::broker::error::Error;
use crate::broker::manage::lag;
use crate::broker::manage::lag::Progress;
use crate::broker::manage::offset_reset;
use crate::broker::manage::offset_reset::Resetting;
use crate::broker::manage::{
    cleanup, cold_data, connections, groups, query, raft, runtime_info, settings, topics,
};
use crate::broker::outcome::{Reply, later};
use crate::broker::produce::{request_reply, send};
use crate::broker::{Broker, stats};
use crate::remoting::header::{ChangeInvisibleTimeResponseHeader, PopMessageResponseHeader};
use crate::remoting::{Answer, Command, Connection, RequestCode};

/// How long a lock of queues may take. Clients wait for a second, and then close the connection that their pulls are held on.
const LOCK_LIMIT: Duration = Duration::from_millis(800);

/// Which replica of a group answers a request. A broker without replicas answers all.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Who {
    /// The leader; other replicas hand the request on to it.
    Leader(Effect),
    /// The one that is asked, from what it has itself.
    AnyReplica,
    /// The leader if the update names settings of the group, else the one that is asked.
    BySettings,
    /// None: the code is not served.
    Nobody,
}

/// The first column of the table.
#[rustfmt::skip]
fn who(code: RequestCode) -> Who {
    use RequestCode as Code;
    match code {
        // What is to be committed.
        Code::SendMessage | Code::SendMessageV2 | Code::SendBatchMessage
        | Code::SendReplyMessage | Code::SendReplyMessageV2
        | Code::ConsumerSendMsgBack | Code::RecallMessage | Code::ResumeCheckHalfMessage
        // Hands out, for a time, what nobody else gets meanwhile.
        | Code::PopMessage => Who::Leader(Effect::Store),
        Code::UpdateAndCreateTopic | Code::UpdateAndCreateTopicList | Code::DeleteTopicInBroker
        | Code::UpdateAndCreateSubscriptiongroup | Code::UpdateAndCreateSubscriptiongroupList
        | Code::DeleteSubscriptiongroup | Code::UpdateAndGetGroupForbidden
        | Code::InvokeBrokerToResetOffset | Code::CloneGroupOffset
        | Code::SetMessageRequestMode | Code::ChangeMessageInvisibletime
        | Code::CleanUnusedTopic => Who::Leader(Effect::Change),
        // Refused if it was overtaken: see `commits.rs`.
        Code::UpdateConsumerOffset
        // The first one counts, however often it comes.
        | Code::EndTransaction
        // What has to be the newest: where to go on, the ends of queues, what was just made.
        | Code::QueryConsumerOffset | Code::QueryCorrectionOffset
        | Code::GetMaxOffset | Code::GetMinOffset | Code::GetEarliestMsgStoretime | Code::SearchOffsetByTimestamp
        | Code::GetTopicConfig | Code::GetSubscriptiongroupConfig
        | Code::GetTopicStatsInfo | Code::GetConsumeStats | Code::GetBrokerConsumeStats
        | Code::QueryTopicConsumeByWho | Code::QueryConsumeTimeSpan | Code::QueryTopicsByConsumer
        // What only one may give away, which is its holder's however often it asks.
        | Code::LockBatchMq | Code::UnlockBatchMq
        // What is acknowledged twice is acknowledged; what could be popped, only the leader knows.
        | Code::AckMessage | Code::BatchAckMessage
        | Code::PeekMessage | Code::Notification | Code::PollingInfo => Who::Leader(Effect::Repeatable),

        // Committed messages are the same everywhere.
        Code::PullMessage | Code::LitePullMessage | Code::QueryMessage | Code::ViewMessageById
        | Code::QueryConsumeQueue
        // Clients are known to the replicas that they are connected to; consumers connect to all.
        | Code::HeartBeat | Code::UnregisterClient | Code::GetConsumerListByGroup | Code::CheckClientConfig
        | Code::GetConsumerConnectionList | Code::GetProducerConnectionList | Code::GetAllProducerInfo
        | Code::GetConsumerRunningInfo | Code::ConsumeMessageDirectly | Code::InvokeBrokerToGetConsumerStatus
        | Code::QuerySubscriptionByConsumer | Code::QueryAssignment
        | Code::CheckTransactionState | Code::PushReplyMessageToClient
        // About this replica itself: its tables as they are, its disk, its settings, its counters.
        | Code::GetAllTopicConfig | Code::GetAllSubscriptiongroupConfig | Code::GetSystemTopicListFromBroker
        | Code::GetAllConsumerOffset | Code::GetAllDelayOffset | Code::GetAllMessageRequestMode
        | Code::GetTimerCheckPoint | Code::GetTimerMetrics
        | Code::CleanExpiredConsumequeue | Code::DeleteExpiredCommitlog
        | Code::GetBrokerConfig
        | Code::UpdateColdDataFlowCtrConfig | Code::RemoveColdDataFlowCtrConfig | Code::GetColdDataFlowCtrInfo
        | Code::GetBrokerRuntimeInfo | Code::ViewBrokerStatsData | Code::GetBrokerHaStatus
        // Takes longer than a request is handed on for: operators ask the leader itself.
        | Code::GetRaftStatus | Code::RaftAddPeer | Code::RaftRemovePeer | Code::RaftTransferLeader
        | Code::RaftRejoin
        | Code::RaftFinalizeUpgrade => Who::AnyReplica,

        Code::UpdateBrokerConfig => Who::BySettings,

        _ => Who::Nobody,
    }
}

/// Carries a request out, here or at the leader. What goes wrong becomes an answer, too.
pub(crate) async fn dispatch(broker: &Arc<Broker>, connection: &Connection, request: Command) -> Answer {
    let Some(code) = request.request_code() else {
        return Answer::Now(Error::UnknownRequest(request.code).into());
    };
    if matches!(code, RequestCode::QueryConsumerOffset | RequestCode::UpdateConsumerOffset)
        && let Some(response) = cursors::intercept(&broker.context, connection, &request)
    {
        return Answer::Now(response);
    }
    // Where another replica handed it on, that one sees to it.
    let refused_after = retry::refused_after(&request).filter(|_| forward::forwarded_in(&request).is_none());
    // Nobody waits for a one-way request, and an unlock has to arrive.
    let is_lock =
        matches!(code, RequestCode::LockBatchMq | RequestCode::UnlockBatchMq) && !request.is_oneway();
    let answer = match who(code) {
        Who::Leader(effect) if broker.context.is_in_group() => {
            at_leader(broker, connection, (code, effect), request).await
        }
        Who::BySettings if broker.context.is_in_group() && settings::is_for_group(&request) => {
            settings_at_leader(broker, connection, code, request).await
        }
        Who::Leader(_) | Who::AnyReplica | Who::BySettings => {
            match handle(broker, connection, code, &request).await {
                Ok(Reply::Now(answer)) => Answer::Now(answer),
                Ok(Reply::Later(reply)) => {
                    let broker = Arc::clone(broker);
                    Answer::later(
                        async move { reply.await.unwrap_or_else(|error| refused(&broker, code, error)) },
                    )
                }
                Err(error) => Answer::Now(refused(broker, code, error)),
            }
        }
        // Clients and tools send one of these first, so they reveal a broker address in `-n`.
        Who::Nobody
            if matches!(code, RequestCode::GetBrokerClusterInfo | RequestCode::GetRouteinfoByTopic) =>
        {
            Answer::Now(Error::NotNameServer(broker.context.address).into())
        }
        Who::Nobody => Answer::Now(not_built(code).into()),
    };
    match refused_after {
        Some(after) => retry::refused_late(answer, after),
        None if is_lock => within_lock_limit(answer),
        None => answer,
    }
}

/// Says to ask again where the leader, or a majority, takes longer than clients wait for a lock.
fn within_lock_limit(answer: Answer) -> Answer {
    let Answer::Later(answer) = answer else { return answer };
    let until = Instant::now() + LOCK_LIMIT;
    Answer::later(async move {
        timeout_at(until, answer).await.unwrap_or_else(|_| {
            let limit_ms = LOCK_LIMIT.as_millis();
            Error::Unavailable(format!(
                "the Raft group did not confirm the request within {limit_ms} ms; retry"
            ))
            .into()
        })
    })
}

/// Carries a request of the leader's out: here while this replica leads, and at the leader when it turns out that it
/// does not.
async fn at_leader(
    broker: &Arc<Broker>,
    connection: &Connection,
    (code, effect): (RequestCode, Effect),
    request: Command,
) -> Answer {
    let arrived = Instant::now();
    let request = match code {
        RequestCode::UpdateConsumerOffset => {
            commits::marked(&broker.commits, broker.context.metadata.offsets(), request)
        }
        _ => request,
    };
    // Clients commit one-way and query at once. Requests that wait for a leader resume in no particular order.
    if code == RequestCode::QueryConsumerOffset
        && let Some(commit) = broker.commits.ahead_of(&request)
    {
        let (broker, connection) = (Arc::clone(broker), connection.clone());
        return Answer::later(async move {
            commit.await;
            Box::pin(find_leader(broker, connection, (code, effect), request, arrived)).await
        });
    }
    if broker.context.replication.holds_lease() {
        match handle(broker, connection, code, &request).await {
            Ok(Reply::Now(answer)) => return Answer::Now(answer),
            Ok(Reply::Later(reply)) => {
                let (broker, connection) = (Arc::clone(broker), connection.clone());
                return Answer::later(async move {
                    match reply.await {
                        Err(error) if error.is_not_leader() => {
                            // Boxed, as it is large and hardly ever needed.
                            Box::pin(find_leader(broker, connection, (code, effect), request, arrived)).await
                        }
                        reply => reply.unwrap_or_else(|error| refused(&broker, code, error)),
                    }
                });
            }
            Err(error) if error.is_not_leader() => {}
            Err(error) => return Answer::Now(refused(broker, code, error)),
        }
    }
    forward::begun(find_leader(Arc::clone(broker), connection.clone(), (code, effect), request, arrived))
        .await
}

/// Has the leader update the settings of the group; the answer comes when this replica has them, too.
async fn settings_at_leader(
    broker: &Arc<Broker>,
    connection: &Connection,
    code: RequestCode,
    request: Command,
) -> Answer {
    let answer = match at_leader(broker, connection, (code, Effect::Change), request).await {
        Answer::Later(answer) => answer,
        now => return now,
    };
    let broker = Arc::clone(broker);
    Answer::later(async move {
        let answer = answer.await;
        if answer.code == 0 {
            settings::catch_up(&broker.context, &broker.settings).await;
        }
        answer
    })
}

async fn find_leader(
    broker: Arc<Broker>,
    connection: Connection,
    (code, effect): (RequestCode, Effect),
    request: Command,
    arrived: Instant,
) -> Command {
    let forwarded = forward::forwarded_in(&request).is_some();
    let _waiting =
        (code == RequestCode::UpdateConsumerOffset).then(|| broker.commits.wait_for_leader(&request));
    let here = async |request: Arc<Command>| {
        if !broker.context.replication.holds_lease() {
            broker.context.replication.confirm_leader().await?;
        }
        handle(&broker, &connection, code, &request).await?.settled().await
    };
    let answer = match broker.forward.take(effect, &connection, request, arrived, &broker.context.config()) {
        Ok(errand) => broker.forward.run(errand, here).await,
        Err(error) => Err(error),
    };
    answer.unwrap_or_else(|error| with_fields(&broker, code, forward::refusal(forwarded, error)))
}

fn refused(broker: &Broker, code: RequestCode, error: Error) -> Command {
    with_fields(broker, code, error.into())
}

/// Adds what clients read of every answer to a send, a pop, or a change of its time. Java's log an error for each field that is not there.
fn with_fields(broker: &Broker, code: RequestCode, answer: Command) -> Command {
    match code {
        RequestCode::PopMessage => return answer.with_header(&PopMessageResponseHeader::default()),
        RequestCode::ChangeMessageInvisibletime => {
            return answer.with_header(&ChangeInvisibleTimeResponseHeader::default());
        }
        _ => {}
    }
    let is_send = matches!(
        code,
        RequestCode::SendMessage
            | RequestCode::SendMessageV2
            | RequestCode::SendBatchMessage
            | RequestCode::SendReplyMessage
            | RequestCode::SendReplyMessageV2
    );
    if !is_send {
        return answer;
    }
    send::with_fields(&broker.context.config(), answer)
}

fn not_built(code: RequestCode) -> Error {
    Error::NotBuilt(format!("{} ({})", code.name(), code.number()))
}

/// The second column of the table.
async fn handle(
    broker: &Arc<Broker>,
    connection: &Connection,
    code: RequestCode,
    request: &Command,
) -> Result<Reply, Error> {
    let Broker { context, clients, locks, resets, settings, stats, pulls, transactions, .. } = &**broker;
    match code {
        RequestCode::SendMessage | RequestCode::SendMessageV2 | RequestCode::SendBatchMessage => {
            send::handle(context, locks, stats, connection, request).await
        }
        RequestCode::SendReplyMessage | RequestCode::SendReplyMessageV2 => {
            request_reply::handle(broker, connection, request).await
        }
        RequestCode::EndTransaction => transaction::end(context, transactions, stats, request),
        RequestCode::ResumeCheckHalfMessage => transaction::resume(context, transactions, request),
        RequestCode::CheckTransactionState | RequestCode::PushReplyMessageToClient => {
            relay::pass_on(broker, request)
        }
        RequestCode::PullMessage | RequestCode::LitePullMessage => {
            pull::handle(pulls, connection, request).await
        }
        RequestCode::PopMessage => pop::pop(&broker.pop, request).await,
        RequestCode::AckMessage => pop::ack(&broker.pop, request),
        RequestCode::BatchAckMessage => pop::batch_ack(&broker.pop, request),
        RequestCode::ChangeMessageInvisibletime => pop::change_invisible_time(&broker.pop, request),
        RequestCode::PeekMessage => pop::peek(&broker.pop, request).await,
        RequestCode::Notification => pop::notification(&broker.pop, request).await,
        RequestCode::PollingInfo => Ok(pop::polling_info(&broker.pop, request).await?.into()),
        RequestCode::QueryAssignment => assignment::query(&broker.assignments, request),
        RequestCode::SetMessageRequestMode => assignment::set_mode(context, request),
        RequestCode::GetAllMessageRequestMode => Ok(assignment::all_modes(context).into()),
        RequestCode::ConsumerSendMsgBack => {
            let (context, stats, request) = (Arc::clone(context), Arc::clone(stats), request.clone());
            Ok(later(async move { retry::handle(&context, &stats, &request).await }))
        }

        RequestCode::RecallMessage => timer::recall(context, connection, request).await,

        RequestCode::HeartBeat => heartbeat::heartbeat(context, clients, connection, request).await,
        RequestCode::UnregisterClient => {
            Ok(heartbeat::unregister(context, clients, connection, request)?.into())
        }
        RequestCode::GetConsumerListByGroup => consumer_list::list(broker, request),
        RequestCode::CheckClientConfig => Ok(heartbeat::check_client_config(context, request)?.into()),

        RequestCode::QueryConsumerOffset => offsets::query(context, resets, request),
        RequestCode::UpdateConsumerOffset => offsets::update(context, resets, &broker.commits, request).await,
        RequestCode::SearchOffsetByTimestamp => offsets::search(context, request),
        RequestCode::GetMaxOffset => Ok(offsets::max(context, request)?.into()),
        RequestCode::GetMinOffset => Ok(offsets::min(context, request)?.into()),
        RequestCode::GetEarliestMsgStoretime => offsets::earliest(context, request),

        RequestCode::LockBatchMq => locks::lock(context, locks, request),
        RequestCode::UnlockBatchMq => locks::unlock(context, locks, request),

        RequestCode::QueryMessage => query::by_key(context, request),
        RequestCode::ViewMessageById => query::by_offset(context, request),

        RequestCode::UpdateAndCreateTopic => topics::update(context, request),
        RequestCode::UpdateAndCreateTopicList => topics::update_list(context, request),
        RequestCode::DeleteTopicInBroker => topics::delete(context, resets, stats, request),
        RequestCode::GetTopicConfig => Ok(topics::get(context, request)?.into()),
        RequestCode::GetAllTopicConfig => Ok(topics::all(context, request)?.into()),
        RequestCode::GetSystemTopicListFromBroker => Ok(topics::system(context).into()),
        RequestCode::QueryTopicsByConsumer => Ok(topics::of_group(context, request)?.into()),
        RequestCode::CleanExpiredConsumequeue => Ok(cleanup::expired_queues(context)),
        RequestCode::CleanUnusedTopic => Ok(cleanup::unused_topics(context)),
        RequestCode::DeleteExpiredCommitlog => Ok(cleanup::expired_segments(context)),

        RequestCode::UpdateAndCreateSubscriptiongroup => groups::update(context, request),
        RequestCode::UpdateAndCreateSubscriptiongroupList => groups::update_list(context, request),
        RequestCode::DeleteSubscriptiongroup => groups::delete(context, resets, stats, request),
        RequestCode::GetSubscriptiongroupConfig => groups::get(context, request),
        RequestCode::GetAllSubscriptiongroupConfig => Ok(groups::all(context, request)?.into()),
        RequestCode::UpdateAndGetGroupForbidden => groups::forbidden(context, request),

        RequestCode::GetTopicStatsInfo => lag::of_topic(Progress::of(broker), request),
        RequestCode::GetConsumeStats => lag::of_group(Progress::of(broker), request),
        RequestCode::GetBrokerConsumeStats => lag::of_all_groups(Progress::of(broker), request),
        RequestCode::QueryTopicConsumeByWho => {
            Ok(lag::groups_of_topic(&Progress::of(broker), request)?.into())
        }
        RequestCode::QueryConsumeTimeSpan => lag::time_span(Progress::of(broker), request),
        RequestCode::QueryConsumeQueue => lag::consume_queue(Progress::of(broker), request),
        RequestCode::QuerySubscriptionByConsumer => {
            Ok(lag::subscription(&Progress::of(broker), request)?.into())
        }

        RequestCode::GetAllConsumerOffset => Ok(lag::all_offsets(context).into()),
        RequestCode::GetTimerCheckPoint => Ok(timer::check_point(context)?.into()),
        RequestCode::GetTimerMetrics => Ok(timer::metrics(context).into()),
        RequestCode::GetAllDelayOffset => Ok(lag::all_delay_offsets(context).into()),

        RequestCode::GetConsumerConnectionList => Ok(connections::of_consumer(clients, request)?.into()),
        RequestCode::GetProducerConnectionList => Ok(connections::of_producer(clients, request)?.into()),
        RequestCode::GetAllProducerInfo => Ok(connections::of_all_producers(clients).into()),
        RequestCode::GetConsumerRunningInfo => callbacks::running_info(clients, request),
        RequestCode::ConsumeMessageDirectly => callbacks::consume_directly(context, clients, request),
        RequestCode::InvokeBrokerToGetConsumerStatus => callbacks::consumer_status(clients, request),

        RequestCode::InvokeBrokerToResetOffset => offset_reset::reset(Resetting::of(broker), request),
        RequestCode::CloneGroupOffset => offset_reset::clone(Resetting::of(broker), request),
        RequestCode::QueryCorrectionOffset => Ok(offset_reset::correction(context, request)?.into()),

        RequestCode::UpdateBrokerConfig => settings::update(context, settings, request),
        RequestCode::GetBrokerConfig => Ok(settings::get(context, settings).into()),
        RequestCode::GetBrokerRuntimeInfo => Ok(runtime_info::info(context, stats)),
        RequestCode::ViewBrokerStatsData => Ok(stats::view(stats, request)?.into()),
        RequestCode::GetBrokerHaStatus => Ok(ha::status(context).into()),

        RequestCode::UpdateColdDataFlowCtrConfig => Ok(cold_data::update(&broker.cold, request)?.into()),
        RequestCode::RemoveColdDataFlowCtrConfig => Ok(cold_data::remove(&broker.cold, request).into()),
        RequestCode::GetColdDataFlowCtrInfo => Ok(cold_data::info(&broker.cold).into()),

        RequestCode::GetRaftStatus => Ok(raft::status(context)?.into()),
        RequestCode::RaftAddPeer => raft::add_peer(context, request),
        RequestCode::RaftRemovePeer => raft::remove_peer(context, request),
        RequestCode::RaftTransferLeader => raft::transfer_leader(context, request),
        RequestCode::RaftRejoin => raft::rejoin(context, request),
        RequestCode::RaftFinalizeUpgrade => raft::finalize_upgrade(context, request),

        other => Err(not_built(other)),
    }
}

#[cfg(test)]
mod tests {
    use std::future::pending;

    use super::*;
    use crate::remoting::ResponseCode;

    #[tokio::test(start_paused = true)]
    async fn who_asks_for_a_lock_has_an_answer_before_it_closes_its_connection() {
        let started = Instant::now();
        let Answer::Later(answer) = within_lock_limit(Answer::later(pending())) else {
            panic!("no answer can have come yet")
        };
        assert_eq!(answer.await.response_code(), Some(ResponseCode::ServiceNotAvailable));
        assert!(started.elapsed() < Duration::from_secs(1), "{:?}", started.elapsed());
    }
}
