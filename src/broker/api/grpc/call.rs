//! One authenticated gRPC call and the broker that received it.

use std::sync::Arc;

use quorate_base::model::limits;
use quorate_base::model::shares::Holder;
use quorate_grpc::pb::Code;
use quorate_grpc::{Metadata, Method, Peer, Status};
use tokio::time::Instant;

use super::access;
use super::adapter::Adapter;
use crate::caller::Caller;
use crate::context::Context;
use crate::context::requester::Requester;
use crate::error::Error;
use crate::state::Broker;

/// A call whose credentials have been verified. `service.rs` checks its permissions before a handler sees it.
#[derive(Debug, Clone)]
pub(super) struct Call {
    pub(super) broker: Arc<Broker>,
    pub(super) adapter: Arc<Adapter>,
    pub(super) method: Method,
    pub(super) metadata: Metadata,
    pub(super) peer: Arc<Peer>,
    pub(super) caller: Caller,
    /// When the client gives up, if it has set a timeout.
    pub(super) deadline: Option<Instant>,
    /// Anonymous without access control.
    pub(super) requester: Requester,
    arrived_ms: i64,
}

impl Call {
    /// Authenticates a call by its metadata.
    pub(super) fn admit(
        adapter: Arc<Adapter>,
        peer: Arc<Peer>,
        method: Method,
        metadata: Metadata,
    ) -> Result<Self, Status> {
        let broker = Arc::clone(&adapter.broker);
        let arrived_ms = broker.context.clock.now_ms();
        let requester = access::authenticate(&broker.context, &peer, method, &metadata, arrived_ms)?;
        limits::CLIENT_ID.check_len(metadata.client_id())?;
        let caller = Caller {
            address: peer.address(),
            holder: requester
                .principal
                .name()
                .map_or(Holder::connection(peer.connection().id()), Holder::user),
            connection_id: peer.connection().id(),
            header_bytes: 0,
            forwarded_in: None,
            awaits_response: true,
            time_left: None,
            stranger: None,
        };
        if broker.context.access.is_enabled() {
            peer.connection().charge_to(caller.holder, false).map_err(Error::busy)?;
        }
        let deadline = metadata.timeout().and_then(|timeout| Instant::now().checked_add(timeout));
        Ok(Self { broker, adapter, method, metadata, peer, caller, deadline, requester, arrived_ms })
    }

    pub(super) fn context(&self) -> &Arc<Context> {
        &self.broker.context
    }

    /// Returns the user whose signature was verified.
    pub(super) fn user(&self) -> Option<&str> {
        self.requester.principal.name()
    }

    /// Applies the current rules to a long-lived call, whose user may have been changed or deleted.
    pub(super) fn reauthenticate(&mut self) -> Result<(), Status> {
        self.requester = access::authenticate(
            &self.broker.context,
            &self.peer,
            self.method,
            &self.metadata,
            self.arrived_ms,
        )?;
        Ok(())
    }
}

impl From<Error> for Status {
    fn from(error: Error) -> Self {
        match error {
            // Apache RocketMQ uses this code for authentication and for authorization.
            Error::Denied { remark, .. } => Self::new(Code::Unauthorized, remark),
            error => Self::of_response(error.code().number(), error.to_string()),
        }
    }
}
