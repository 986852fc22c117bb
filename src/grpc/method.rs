//! The methods of `MessagingService`, and what their responses have in common.

use quorate_protocol::remoting::RequestCode;

use super::pb;

const PATH_PREFIX: &str = "/apache.rocketmq.v2.MessagingService/";

macro_rules! methods {
    ($($name:ident => $code:ident,)*) => {
        /// A method of `MessagingService`.
        #[derive(Debug, Clone, Copy, PartialEq, Eq)]
        pub enum Method {
            $($name,)*
        }

        impl Method {
            pub(crate) const ALL: &'static [Self] = &[$(Self::$name,)*];

            pub fn name(self) -> &'static str {
                match self {
                    $(Self::$name => stringify!($name),)*
                }
            }

            /// Returns the equivalent remoting request, which names the call in the audit log.
            pub fn request_code(self) -> RequestCode {
                match self {
                    $(Self::$name => RequestCode::$code,)*
                }
            }
        }
    };
}

methods! {
    SendMessage => SendMessage,
    ReceiveMessage => PopMessage,
    AckMessage => AckMessage,
    ChangeInvisibleDuration => ChangeMessageInvisibletime,
    ForwardMessageToDeadLetterQueue => ConsumerSendMsgBack,
    EndTransaction => EndTransaction,
    RecallMessage => RecallMessage,
    QueryRoute => GetRouteinfoByTopic,
    QueryAssignment => QueryAssignment,
    Heartbeat => HeartBeat,
    Telemetry => CheckClientConfig,
    NotifyClientTermination => UnregisterClient,
    PullMessage => PullMessage,
    UpdateOffset => UpdateConsumerOffset,
    GetOffset => QueryConsumerOffset,
    QueryOffset => SearchOffsetByTimestamp,
    SyncLiteSubscription => HeartBeat,
}

impl Method {
    /// Returns the method that the path of an HTTP/2 request names.
    pub(crate) fn of_path(path: &str) -> Option<Self> {
        let name = path.strip_prefix(PATH_PREFIX)?;
        Self::ALL.iter().copied().find(|method| method.name() == name)
    }

    /// Returns the path of its HTTP/2 requests.
    pub fn path(self) -> String {
        format!("{PATH_PREFIX}{}", self.name())
    }

    /// Returns whether the server may hold the call until a message arrives.
    pub fn is_long_polling(self) -> bool {
        matches!(self, Self::ReceiveMessage | Self::PullMessage)
    }
}

/// The whole result of a call: one response, or the items of a response stream.
pub trait Reply {
    type Item: prost::Message;

    fn items(&self) -> &[Self::Item];

    fn status(&self) -> Option<&pb::Status>;
}

macro_rules! unary_replies {
    ($($name:ident)*) => {$(
        impl Reply for pb::$name {
            type Item = Self;

            fn items(&self) -> &[Self] {
                std::slice::from_ref(self)
            }

            fn status(&self) -> Option<&pb::Status> {
                self.status.as_ref()
            }
        }
    )*};
}

unary_replies! {
    SendMessageResponse AckMessageResponse ChangeInvisibleDurationResponse ForwardMessageToDeadLetterQueueResponse
    EndTransactionResponse RecallMessageResponse QueryRouteResponse QueryAssignmentResponse HeartbeatResponse
    NotifyClientTerminationResponse UpdateOffsetResponse GetOffsetResponse QueryOffsetResponse
    SyncLiteSubscriptionResponse
}

macro_rules! streamed_replies {
    ($($name:ident in $module:ident)*) => {$(
        impl Reply for Vec<pb::$name> {
            type Item = pb::$name;

            fn items(&self) -> &[pb::$name] {
                self
            }

            fn status(&self) -> Option<&pb::Status> {
                self.iter().find_map(|item| match &item.content {
                    Some(pb::$module::Content::Status(status)) => Some(status),
                    _ => None,
                })
            }
        }
    )*};
}

streamed_replies! {
    ReceiveMessageResponse in receive_message_response
    PullMessageResponse in pull_message_response
}
