//! Decoding and encoding steps that all requests share.

use std::sync::Arc;

use futures_util::TryFutureExt;
use quorate_base::model::Topic;
use quorate_protocol::remoting::header::idempotence::{REPLAY_MS, SEND_ID};
use quorate_protocol::remoting::{Command, Connection, ResponseCode};
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::access;
use super::static_topics::QueueIds;
use crate::caller::Caller;
use crate::clients::idempotence::Attempt;
use crate::cluster::forward;
use crate::context::Context;
use crate::context::requester::Requester;
use crate::error::Error;
use crate::manage::admin::Admin;
use crate::outcome::Outcome;
use crate::state::Broker;
use crate::throttle::read::Reader;

/// An error stays an error until `dispatch` has seen it, because a request that fails with `NotLeader` is forwarded.
pub(super) type Response = Result<Outcome<Command>, Error>;

/// A request and the broker that received it.
#[derive(Clone, Copy)]
pub(super) struct Request<'a> {
    pub(super) broker: &'a Arc<Broker>,
    pub(super) connection: &'a Connection,
    pub(super) command: &'a Command,
}

impl<'a> Request<'a> {
    pub(super) fn context(self) -> &'a Arc<Context> {
        &self.broker.context
    }

    pub(super) fn admin(self) -> Arc<Admin> {
        self.broker.admin()
    }

    pub(super) fn caller(self) -> Caller {
        forward::caller_of(self.connection, self.command)
    }

    pub(super) fn requester(self) -> Requester {
        access::requester(self.context(), self.connection, self.command)
    }

    /// Returns the user whose quota a send is charged to.
    pub(super) fn payer(self) -> Option<Arc<str>> {
        self.context().throttle.payer(|| access::user(self.command))
    }

    pub(super) fn reader(self) -> Option<Reader> {
        self.context().throttle.reader(|| access::user(self.command), || self.caller().address)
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
