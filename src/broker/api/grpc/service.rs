//! Receives gRPC calls: authenticates, decodes and authorizes each one, and calls the handler of its method.

use std::sync::Arc;
use std::time::Duration;

use futures_util::{Stream, StreamExt, stream};
use hyper::body::Incoming;
use hyper::{Request, Response};
use quorate_grpc::frame::{self, Reader};
use quorate_grpc::listener::Handler;
use quorate_grpc::pb::{self, Code};
use quorate_grpc::{Metadata, Method, Peer, Reply, Status};
use tokio::time::Instant;
use tonic::body::Body;

use super::adapter::Adapter;
use super::call::Call;
use super::permission::{self, Permission};
use super::{ack, pull, receive, session, telemetry};
use crate::context::reads;
use crate::manage::health;

/// How long a long poll may continue at shutdown, so that messages that it has taken are delivered.
const POLL_GRACE: Duration = Duration::from_secs(1);

/// Calls the handler of a method.
async fn dispatch(call: &Call, reader: &mut Reader) -> Result<(Code, Response<Body>), Status> {
    /// A handler is an `async fn(&Call, Request) -> Result<impl Reply, Status>`. Boxing keeps the futures of small calls small.
    macro_rules! serve {
        ($handler:expr) => {{
            let request = read(call, reader).await?;
            Ok(encode(call, &Box::pin($handler(call, request)).await?))
        }};
    }
    match call.method {
        Method::QueryRoute => serve!(super::route::query_route),
        Method::QueryAssignment => serve!(super::route::query_assignment),
        Method::SendMessage => serve!(super::send::send_message),
        Method::RecallMessage => serve!(super::send::recall_message),
        Method::EndTransaction => serve!(super::transaction::end_transaction),

        Method::ReceiveMessage => serve!(receive::receive_message),
        Method::AckMessage => serve!(ack::ack_message),
        Method::ChangeInvisibleDuration => serve!(ack::change_invisible_duration),
        Method::ForwardMessageToDeadLetterQueue => serve!(ack::forward_to_dead_letter_queue),
        Method::PullMessage => serve!(pull::pull_message),
        Method::UpdateOffset => serve!(pull::update_offset),
        Method::GetOffset => serve!(pull::get_offset),
        Method::QueryOffset => serve!(pull::query_offset),

        Method::Heartbeat => serve!(heartbeat),
        Method::NotifyClientTermination => serve!(notify_client_termination),

        Method::SyncLiteSubscription => serve!(super::lite::sync_lite_subscription),
        Method::Telemetry => Err(Status::new(Code::InternalError, "Telemetry is not a unary call")),
    }
}

async fn heartbeat(call: &Call, request: pb::HeartbeatRequest) -> Result<pb::HeartbeatResponse, Status> {
    super::renewal::resume(call, &session::heartbeat(call, request)?, None);
    Ok(pb::HeartbeatResponse { status: Status::ok() })
}

async fn notify_client_termination(
    call: &Call,
    request: pb::NotifyClientTerminationRequest,
) -> Result<pb::NotifyClientTerminationResponse, Status> {
    call.broker.clients.sessions.end(&session::key(call)?);
    super::lite::leave(call, request.group.as_ref()).await;
    Ok(pb::NotifyClientTerminationResponse { status: Status::ok() })
}

impl Handler for Adapter {
    fn call(
        self: Arc<Self>,
        peer: Arc<Peer>,
        method: Method,
        request: Request<Incoming>,
    ) -> impl Future<Output = Response<Body>> + Send + 'static {
        Box::pin(respond(self, peer, method, request))
    }

    async fn is_ready(&self) -> bool {
        let is_stopping = *self.stopping.borrow();
        !is_stopping && health::ready(&self.broker.context).await.is_ok()
    }

    fn remedy_for_remoting_client(&self) -> String {
        let config = self.broker.context.config();
        let (namesrv, port) = (config.namesrv_addr.as_deref().unwrap_or("port 9876"), config.listen_port);
        format!(
            "set its namesrvAddr to a name server ({namesrv}); this broker serves remoting on port {port}"
        )
    }

    fn closed(&self, peer: &Peer) {
        self.broker.offsets.cursors.closed(peer.connection().id());
    }
}

async fn respond(
    adapter: Arc<Adapter>,
    peer: Arc<Peer>,
    method: Method,
    request: Request<Incoming>,
) -> Response<Body> {
    let (head, body) = request.into_parts();
    let stats = &adapter.broker.stats;
    let timer = stats.requests.is_enabled().then(|| (Arc::clone(stats), Instant::now()));
    let call = Call::admit(adapter, Arc::clone(&peer), method, Metadata(head.headers));
    // After the authentication, which selects the reader's budget.
    let mut reader = Reader::new(body, method, &peer);
    let client = peer.address();
    if let Ok(call) = &call {
        reader.charge_to(call.caller.holder);
    }
    if method == Method::Telemetry {
        return telemetry(call, reader);
    }
    let result = match call {
        Ok(call) if method.is_long_polling() => reads::of_client(client, long_poll(&call, &mut reader)).await,
        Ok(call) => reads::of_client(client, dispatch(&call, &mut reader)).await,
        Err(status) => Err(status),
    };
    let (code, response) = match result {
        Ok(result) => result,
        Err(status) => {
            reader.discard().await;
            (status.code, frame::error_response(status))
        }
    };
    if let Some((stats, started)) = timer {
        stats.grpc_calls.record(method, code, started.elapsed());
    }
    response
}

async fn read<R: prost::Message + Default + Permission>(
    call: &Call,
    reader: &mut Reader,
) -> Result<R, Status> {
    let request: R = reader.single().await?;
    permission::check(call, &request)?;
    if call.method.is_long_polling() {
        call.peer.check_backlog()?;
    }
    Ok(request)
}

fn encode(call: &Call, reply: &impl Reply) -> (Code, Response<Body>) {
    (reply.status().map_or(Code::Ok, pb::Status::code), frame::metered_response(&call.peer, reply.items()))
}

/// Ends a long poll at shutdown with an empty result instead of an error, so that applications do not notice a rolling restart.
async fn long_poll(call: &Call, reader: &mut Reader) -> Result<(Code, Response<Body>), Status> {
    let empty = || Status::new(Code::MessageNotFound, "no new message; the broker is shutting down");
    let grace_ended = async {
        call.adapter.stopped().await;
        tokio::time::sleep(POLL_GRACE).await;
    };
    let result = tokio::select! {
        biased;
        result = dispatch(call, reader) => result,
        () = grace_ended => return Err(empty()),
    };
    let is_stopping = *call.adapter.stopping.borrow();
    result.map_err(
        |status| if is_stopping && status.code == Code::InternalServerError { empty() } else { status },
    )
}

fn telemetry(call: Result<Call, Status>, reader: Reader) -> Response<Body> {
    let replies = match call {
        Ok(call) => {
            let stopped = call.adapter.stopped();
            let commands = authorized_commands(call.clone(), reader).boxed();
            telemetry::open(call, commands).take_until(stopped).boxed()
        }
        Err(status) => stream::iter([Err(status)]).boxed(),
    };
    frame::streamed_response(replies.flat_map(|reply: Result<pb::TelemetryCommand, Status>| {
        // As in Apache RocketMQ, a denial is also sent as a command.
        let denial = reply.as_ref().err().filter(|status| status.code == Code::Unauthorized).cloned();
        let denial =
            denial.map(|status| Ok(pb::TelemetryCommand { status: Some(status.into()), command: None }));
        stream::iter(denial.into_iter().chain([reply.map_err(tonic::Status::from)]))
    }))
}

/// Checks each command by the rules that apply when it arrives.
fn authorized_commands(
    call: Call,
    reader: Reader,
) -> impl Stream<Item = Result<pb::TelemetryCommand, Status>> + Send + 'static {
    stream::unfold(Some((call, reader)), |state| async move {
        let (mut call, mut reader) = state?;
        let command = reader.message::<pb::TelemetryCommand>().await.transpose()?.and_then(|command| {
            call.reauthenticate()?;
            permission::check(&call, &command)?;
            Ok(command)
        });
        let next = command.is_ok().then_some((call, reader));
        Some((command, next))
    })
}
