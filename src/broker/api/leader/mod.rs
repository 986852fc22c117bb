//! Runs a typed operation at the leader of any group, on behalf of another protocol's adapter.
//!
//! If this broker leads the group, the operation is called directly. Otherwise the equivalent remoting request is forwarded,
//! and held while the group has no leader. The request table decides what may be repeated. The adapter has authorized
//! the call, and the leader authorizes a forwarded request again by its row.

pub(super) mod consume;
pub(super) mod produce;

use std::sync::Arc;

use quorate_protocol::remoting::header::idempotence::{REPLAY_MS, SEND_ID};
use quorate_protocol::remoting::{Command, RequestCode, ResponseCode};
use quorate_requests::{Effect, Kind, Served, lookup};
use tokio::time::Instant;

use super::lease::{Lease, run_at_leader};
use super::remoting::{abandoned, access, limits, response};
use crate::caller::Caller;
use crate::clients::idempotence::Attempt;
use crate::cluster::forward::Forward;
use crate::context::requester::{RecordPermission, Requester};
use crate::error::Error;
use crate::outcome::Outcome;
use crate::state::Broker;
use crate::throttle::read::Reader;

/// A typed request with its remoting equivalent. The implementations are in `consume.rs` and `produce.rs`.
pub(crate) trait Operation: Sync {
    type Output: Send + 'static;

    /// Returns the code, which selects the row of the request table.
    fn code(&self) -> RequestCode;

    /// Executes the request on this replica. Called again after `NotLeader`.
    fn execute(
        &self,
        origin: &Origin<'_>,
    ) -> impl Future<Output = Result<Outcome<Self::Output>, Error>> + Send;

    /// Adds the header and the body to an empty request.
    fn encode(&self, request: Command) -> Command;

    /// Returns whether a response code denotes a result instead of an error.
    fn is_result(code: ResponseCode) -> bool {
        code == ResponseCode::Success
    }

    /// Decodes a response whose code denotes a result.
    fn decode(&self, response: Command) -> Result<Self::Output, Error>;
}

/// For whom and for how long operations run.
#[derive(Clone)]
pub(crate) struct Origin<'a> {
    pub(crate) broker: &'a Arc<Broker>,
    pub(crate) caller: Caller,
    /// The user whom the leader authorizes. `None` runs the operation with the broker's own permissions.
    pub(crate) requester: Option<Requester>,
    /// Until when a request is held or its forwarded response is awaited. A send must be committed by then.
    pub(crate) deadline: Instant,
    /// The gateway's value for [`SEND_ID`].
    pub(crate) send_id: Option<&'a str>,
    /// The gateway's value for [`REPLAY_MS`].
    pub(crate) replay_ms: Option<&'a str>,
}

/// The result of a request that had to find the leader.
enum Reply<T> {
    Here(T),
    Forwarded(Command),
}

impl<T> From<Command> for Reply<T> {
    fn from(response: Command) -> Self {
        Self::Forwarded(response)
    }
}

impl Origin<'_> {
    /// Runs `operation` at the leader of the group with the `brokerName` `group`.
    ///
    /// Errors of another broker arrive as the same variants of [`Error`], or as `System` if a variant needs more than a text.
    pub(crate) async fn run<O: Operation>(&self, group: &str, operation: &O) -> Result<O::Output, Error> {
        let served = lookup(operation.code()).ok_or_else(|| response::not_supported(operation.code()))?;
        let is_send = served.row.kind == Kind::Send;
        // A send checks its own limits.
        if !is_send {
            limits::check_request(&operation.encode(Command::request(served.code)), Some(served.row))?;
        }
        if let Some(wait) = abandoned::wait(self.broker, served.row) {
            // A cancellation drops this future. Boxed because it is rarely needed.
            Box::pin(tokio::time::sleep(wait)).await;
        }
        let context = &self.broker.context;
        let is_own = group == context.config().broker_name && !context.is_slave();
        if is_own && context.is_migrating() && !context.migration().was_routed {
            return Err(context.migration_error());
        }
        // The routed master relays a forwarded request to the source of a migration.
        let is_own = is_own && !context.is_migrating();
        if is_own && !context.is_in_group() {
            let outcome = operation.execute(self).await?;
            if is_send {
                // Whoever waits first writes the log. The other sends that have arrived join that write.
                tokio::task::yield_now().await;
            }
            return outcome.settled().await;
        }
        if is_own && let Some(lease) = Lease::to_execute(context, served.row) {
            match operation.execute(self).await {
                Ok(outcome) => match outcome.settled().await {
                    Err(error) if error.is_not_leader() => {}
                    result => return result,
                },
                Err(error) if lease.is_final(&error) => return Err(error),
                Err(_) => {}
            }
        }
        // Boxed because the future is large and a leader rarely needs it.
        Box::pin(async {
            if is_own {
                return self.forward(&self.broker.forward, true, served, operation).await;
            }
            let group = self.broker.remote_groups.get(group, &self.broker.routes, self.deadline).await?;
            self.forward(&group.forward, group.deduplicates(), served, operation).await
        })
        .await
    }

    /// Returns the attempt of a send or send-back that a gateway may replay.
    pub(super) fn attempt(&self) -> Result<Option<Attempt>, Error> {
        self.send_id.map(|id| Attempt::parse(self.user().as_deref(), id, self.replay_ms)).transpose()
    }

    /// Returns the permission that the operation of `code` checks against its record.
    pub(super) fn record_permission(&self, code: RequestCode) -> RecordPermission {
        let access = &self.broker.context.access;
        match &self.requester {
            Some(requester) if access.is_enabled() && !access.skips_authorization(code.number()) => {
                access::permission_of(requester.clone(), code)
            }
            _ => RecordPermission::UNRESTRICTED,
        }
    }

    /// Returns the user whose quota a send is charged to.
    pub(super) fn payer(&self) -> Option<Arc<str>> {
        self.broker.context.throttle.payer(|| self.user())
    }

    pub(super) fn reader(&self) -> Option<Reader> {
        self.broker.context.throttle.reader(|| self.user(), || self.caller.address)
    }

    /// Returns the name under which the leader authorizes a forwarded request.
    fn user(&self) -> Option<String> {
        let access = &self.broker.context.access;
        match &self.requester {
            _ if !access.is_enabled() => None,
            Some(requester) => requester.principal.name().map(str::to_owned),
            None => access.internal_credentials().map(|credentials| credentials.access_key),
        }
    }

    /// `deduplicates` tells whether every leader of the group stores a replayed send only once.
    async fn forward<O: Operation>(
        &self,
        forward: &Forward,
        deduplicates: bool,
        Served { code, row, .. }: Served,
        operation: &O,
    ) -> Result<O::Output, Error> {
        let context = &self.broker.context;
        let mut request =
            access::on_behalf_of(operation.encode(Command::request(code)).physical(), self.user().as_deref());
        let mut effect = row.effect();
        if row.is_deduplicated() {
            let replay_age = self.attempt()?.and_then(|attempt| attempt.replay_age);
            let id =
                self.send_id.map_or_else(|| format!("{:032x}", context.random.next_u128()), str::to_owned);
            request.ext_fields.set(SEND_ID, &id);
            if let Some(age) = replay_age {
                request.ext_fields.set(REPLAY_MS, &age.as_millis().to_string());
            }
            if deduplicates {
                effect = Effect::Replayable;
            }
        }
        let waiting = forward.take_until(effect, &self.caller, request, self.deadline)?;
        let here = |request: Arc<Command>| async move {
            let fields = &request.ext_fields;
            let origin =
                Origin { send_id: fields.get(SEND_ID), replay_ms: fields.get(REPLAY_MS), ..self.clone() };
            Ok(operation.execute(&origin).await?.map(Reply::Here))
        };
        match run_at_leader(context, forward, row, waiting, None, here).await? {
            Reply::Here(output) => Ok(output),
            Reply::Forwarded(response) if response.response_code().is_some_and(O::is_result) => {
                operation.decode(response)
            }
            Reply::Forwarded(response) => {
                Err(response::error_of(&operation.encode(Command::request(code)), response))
            }
        }
    }
}
