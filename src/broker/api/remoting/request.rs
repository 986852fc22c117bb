//! Decoding and encoding steps that all requests share.

use std::sync::Arc;

use futures_util::TryFutureExt;
use quorate_base::model::Topic;
use quorate_protocol::remoting::header::idempotence::{REPLAY_MS, SEND_ID};
use quorate_protocol::remoting::{Command, Connection, ResponseCode};
use quorate_requests::{Misread, Served};
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::access;
use super::static_topics::QueueIds;
use crate::caller::Caller;
use crate::clients::idempotence::Attempt;
use crate::cluster::forward;
use crate::context::Context;
use crate::context::requester::{RecordPermission, Requester};
use crate::error::Error;
use crate::manage::admin::Admin;
use crate::outcome::Outcome;
use crate::state::Broker;
use crate::throttle::read::Reader;

/// An error stays an error until `at_leader` has seen it, because a request that fails with `NotLeader` is forwarded.
pub(super) type Response = Result<Outcome<Command>, Error>;

/// A request with what its admission has derived.
#[derive(Clone)]
pub(super) struct Admitted {
    pub(super) served: Served,
    pub(super) caller: Caller,
    pub(super) command: Command,
}

impl Admitted {
    pub(super) fn new(connection: &Connection, served: Served, command: Command) -> Self {
        Self { served, caller: forward::caller_of(connection, &command), command }
    }

    pub(super) fn at<'a>(&'a self, broker: &'a Arc<Broker>, connection: &'a Connection) -> Request<'a> {
        Request { broker, connection, served: self.served, caller: &self.caller, command: &self.command }
    }

    pub(super) fn is_forwarded(&self) -> bool {
        self.caller.forwarded_in.is_some()
    }

    /// Returns the clients for which this replica holds back an error. For a forwarded request, the forwarding replica does that.
    pub(super) fn misread(&self) -> Option<Misread> {
        self.served.row.misread_at_broker(&self.command).filter(|_| !self.is_forwarded())
    }
}

/// A request and the broker that executes it.
#[derive(Clone, Copy)]
pub(super) struct Request<'a> {
    pub(super) broker: &'a Arc<Broker>,
    pub(super) connection: &'a Connection,
    pub(super) served: Served,
    pub(super) caller: &'a Caller,
    pub(super) command: &'a Command,
}

impl<'a> Request<'a> {
    pub(super) fn context(self) -> &'a Arc<Context> {
        &self.broker.context
    }

    pub(super) fn admin(self) -> Arc<Admin> {
        self.broker.admin()
    }

    pub(super) fn requester(self) -> Requester {
        access::requester(self.context(), self.connection, self.caller, self.command)
    }

    /// Returns the permission that the operation checks against its record.
    pub(super) fn record_permission(self) -> RecordPermission {
        let access = &self.context().access;
        if !access.is_enabled() || access.skips_authorization(self.served.code.number()) {
            return RecordPermission::UNRESTRICTED;
        }
        access::permission_of(self.requester(), self.served.code)
    }

    /// Returns the user whose quota a send is charged to.
    pub(super) fn payer(self) -> Option<Arc<str>> {
        self.context().throttle.payer(|| access::user(self.command))
    }

    pub(super) fn reader(self) -> Option<Reader> {
        self.context().throttle.reader(|| access::user(self.command), || self.caller.address)
    }

    /// Decodes the fields by which a gateway identifies a send.
    pub(super) fn attempt(self) -> Result<Option<Attempt>, Error> {
        let fields = &self.command.ext_fields;
        fields
            .get(SEND_ID)
            .map(|id| Attempt::parse(access::user(self.command), id, fields.get(REPLAY_MS)))
            .transpose()
    }

    pub(super) fn queue_ids(self, topic: &Topic) -> QueueIds {
        QueueIds::of(self.context(), self.command, topic)
    }

    pub(super) fn header<H: DeserializeOwned>(self) -> Result<H, Error> {
        Ok(self.command.header()?)
    }
}

pub(super) fn body_text(command: &Command) -> String {
    String::from_utf8_lossy(&command.body.to_bytes()).into_owned()
}

/// Encodes a result that has no content.
pub(super) fn success((): ()) -> Command {
    Command::response(ResponseCode::Success)
}

pub(super) fn header(header: impl Serialize) -> Command {
    success(()).with_header(&header)
}

pub(super) fn json(body: impl Serialize) -> Command {
    success(()).with_json(&body)
}

/// Responds at once.
pub(super) fn now(response: Command) -> Response {
    Ok(Outcome::Ready(response))
}

/// Responds when `operation` completes. The connection reads its next frame meanwhile.
pub(super) fn later<T>(
    operation: impl Future<Output = Result<T, Error>> + Send + 'static,
    encode: impl FnOnce(T) -> Command + Send + 'static,
) -> Response {
    // An async block would need twice the operation's size, for every request in flight.
    Ok(Outcome::pending(operation.map_ok(encode)))
}
