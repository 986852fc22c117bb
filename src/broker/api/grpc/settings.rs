//! Validates a client's Settings and fills in the server's values. Source: RocketMQ `GrpcClientSettingsManager`.

use std::sync::Arc;

use quorate_base::model::{Group, SubscriptionGroupConfig, limits, lite};
use quorate_grpc::Status;
use quorate_grpc::pb::retry_policy::Strategy;
use quorate_grpc::pb::settings::PubSub;
use quorate_grpc::pb::{self, Code};

use super::call::Call;
use super::consumer_request::millis;
use super::{receive, session, topic};
use crate::clients::sessions::{SessionData, Timeouts};
use crate::error::Error;

const SEND_ATTEMPTS: i32 = 3;
const SEND_BACKOFF_INITIAL_MS: i64 = 10;
const SEND_BACKOFF_MAX_MS: i64 = 1_000;
const RECEIVE_BATCH_SIZE: i32 = 32;
const LONG_POLLING_MS: i64 = 20_000;
/// How many of a consumer's topics are tried to find a broker with its group.
const ROUTE_LOOKUPS_MAX: usize = 8;

/// Returns the session that `settings` describe.
pub(super) fn session_of(call: &Call, settings: &pb::Settings) -> Result<SessionData, Status> {
    let mut data = session::of_metadata(call);
    match (settings.client_type(), &settings.pub_sub) {
        (_, Some(PubSub::Publishing(publishing))) => {
            let topics = publishing.topics.iter().map(|resource| topic::named(Some(resource)));
            data.published = topics.collect::<Result<_, _>>()?;
        }
        (client_type, Some(PubSub::Subscription(subscription))) => {
            let group = session::group_named(subscription.group.as_ref().map_or("", |group| &group.name))?;
            let mut subscriptions = Vec::new();
            for entry in &subscription.subscriptions {
                let filter = entry.expression.as_ref();
                limits::EXPRESSION.check_len(filter.map_or("", |filter| &filter.expression))?;
                subscriptions.push(session::subscription(topic::named(entry.topic.as_ref())?, filter));
            }
            data.consumer = Some(session::consumer(group, client_type, subscriptions));
            let ms = |duration: Option<_>| u64::try_from(millis(duration?)).ok();
            data.timeouts = Timeouts {
                await_ms: ms(subscription.long_polling_timeout),
                request_ms: ms(settings.request_timeout),
            };
        }
        (_, None) => {
            return Err(Status::new(
                Code::BadRequest,
                "the settings have neither publishing nor subscription",
            ));
        }
    }
    Ok(data)
}

/// Returns the client's settings with the server's values.
pub(super) async fn complete(
    call: &Call,
    mut settings: pb::Settings,
    data: &SessionData,
) -> Result<pb::Settings, Status> {
    settings.metric = Some(pb::Metric { on: false, endpoints: None });
    let client_type = settings.client_type();
    match (&mut settings.pub_sub, &data.consumer) {
        (Some(PubSub::Publishing(publishing)), _) => {
            let config = call.context().config();
            publishing.max_body_size = i32::try_from(config.max_message_size).unwrap_or(i32::MAX);
            publishing.validate_message_type = config.enable_topic_message_type_check;
            let strategy = Some(exponential(SEND_BACKOFF_INITIAL_MS, SEND_BACKOFF_MAX_MS, 2));
            settings.backoff_policy = Some(pb::RetryPolicy { max_attempts: SEND_ATTEMPTS, strategy });
        }
        (Some(PubSub::Subscription(subscription)), Some(consumer)) => {
            let group = group_config(call, &consumer.group_name, data).await?;
            if let Some(binding) = super::lite::binding(call, client_type, &group, data).await? {
                subscription.lite_subscription_quota =
                    Some(i32::try_from(binding.client_quota).unwrap_or(i32::MAX));
                subscription.max_lite_topic_size = i32::try_from(lite::NAME_BYTES_MAX).ok();
            }
            subscription.fifo = Some(group.consume_message_orderly);
            subscription.receive_batch_size = Some(RECEIVE_BATCH_SIZE);
            subscription.long_polling_timeout = Some(duration(LONG_POLLING_MS));
            settings.backoff_policy = Some(retry_policy(&group));
        }
        _ => {}
    }
    Ok(settings)
}

/// Returns the configuration that the consumer's receive calls will use, or the default if the group has none yet.
async fn group_config(
    call: &Call,
    group: &Group,
    data: &SessionData,
) -> Result<Arc<SubscriptionGroupConfig>, Status> {
    if let Some(config) = call.context().known_group(group) {
        return Ok(config);
    }
    for topic in data.subscribed().take(ROUTE_LOOKUPS_MAX) {
        let route = match call.broker.routes.get(topic).await {
            Err(Error::TopicNotExist(_)) => continue,
            route => route?,
        };
        let groups: Vec<&str> = route.groups.iter().map(|group| group.name.as_str()).collect();
        match receive::group_config(call, group, &groups).await {
            Err(Error::GroupNotExist(_)) => break,
            config => return Ok(config?),
        }
    }
    Ok(Arc::new(SubscriptionGroupConfig::new(group.clone())))
}

fn retry_policy(group: &SubscriptionGroupConfig) -> pb::RetryPolicy {
    let policy = group.group_retry_policy.clone().unwrap_or_default();
    let strategy = if policy.kind == "EXPONENTIAL" {
        let policy = policy.exponential_retry_policy.unwrap_or_default();
        exponential(policy.initial, policy.max, policy.multiplier)
    } else {
        // SDKs reject an empty list.
        let policy =
            policy.customized_retry_policy.filter(|policy| !policy.next.is_empty()).unwrap_or_default();
        Strategy::CustomizedBackoff(pb::CustomizedBackoff {
            next: policy.next.into_iter().map(duration).collect(),
        })
    };
    pb::RetryPolicy { max_attempts: group.retry_max_times.max(0).saturating_add(1), strategy: Some(strategy) }
}

fn exponential(initial_ms: i64, max_ms: i64, multiplier: i64) -> Strategy {
    Strategy::ExponentialBackoff(pb::ExponentialBackoff {
        initial: Some(duration(initial_ms)),
        max: Some(duration(max_ms)),
        multiplier: f32::from(u16::try_from(multiplier.max(1)).unwrap_or(u16::MAX)),
    })
}

fn duration(ms: i64) -> prost_types::Duration {
    let ms = ms.max(0);
    prost_types::Duration { seconds: ms / 1000, nanos: i32::try_from(ms % 1000 * 1_000_000).unwrap_or(0) }
}
