//! Gives each relayed client its own connection to the source, as the gateway does, so that the source sees clients come and go.

use std::collections::HashMap;
use std::fmt::Display;
use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;

use quorate_base::env::{lock, spawn};
use quorate_base::model::CLIENTS_COME;
use quorate_base::model::migration::{Migration, Phase};
use quorate_client::{Peer, request};
use quorate_protocol::remoting::body::HeartbeatData;
use quorate_protocol::remoting::header::GetConsumerListByGroupRequestHeader;
use quorate_protocol::remoting::heartbeats::Heartbeats;
use quorate_protocol::remoting::signature::Credentials;
use quorate_protocol::remoting::{Answer, Client, ClientSecurity, Command, Connection, RequestCode, Service};
use quorate_requests::ignored_until;
use tokio::time::{Instant, sleep};

use super::members::security;
use crate::context::Context;
use crate::error::Error;

const TIMEOUT: Duration = Duration::from_secs(3);
/// How long a client may take for a request of the source.
const CALLBACK_TIMEOUT: Duration = Duration::from_secs(10);
/// Lets the last one-way requests of a client reach the source.
const FLUSH_TIME: Duration = Duration::from_millis(200);

/// The links by the ID of the client's connection.
#[derive(Debug, Default)]
pub(crate) struct Links {
    by_client: Mutex<HashMap<u64, Arc<tokio::sync::Mutex<Link>>>>,
    access: Mutex<Option<Access>>,
}

/// How the source is reached since the operator's last command.
#[derive(Debug, Clone)]
struct Access {
    revision: u64,
    security: ClientSecurity,
    client: Client,
    first_used: Instant,
}

#[derive(Debug, Default)]
struct Link {
    /// With the address that it leads to.
    open: Option<(String, Connection)>,
    /// The frame version of the broker behind `open`.
    version: Option<i32>,
    heartbeats: Heartbeats,
    /// A heartbeat has been relayed.
    is_registered: bool,
}

impl Links {
    /// Returns the client's connection to the source's master. A new one first replays the client's heartbeats.
    pub(crate) async fn connect(
        self: &Arc<Self>,
        context: &Arc<Context>,
        client: &Connection,
    ) -> Result<Connection, Error> {
        let (link, migration) = (self.of(context, client), context.migration());
        let mut link = link.lock().await;
        match &link.open {
            Some((address, open)) if *address == migration.source && !open.is_closed() => {
                return Ok(open.clone());
            }
            Some((_, stale)) => stale.close(),
            None => {}
        }
        // The client's own signature applies, so the relay lends its permissions to nobody.
        let security = ClientSecurity { credentials: None, ..self.access(context, &migration)?.security };
        let callbacks = Arc::new(Callbacks { context: Arc::downgrade(context), client: client.clone() });
        let origin = migration.accepts_proxy.then(|| client.peer());
        let open = security.connect_for(&migration.source, origin, callbacks).await;
        let open = open.map_err(|error| unreachable(&migration, &error))?;
        link.open = Some((migration.source.clone(), open.clone()));
        link.version = None;
        if link.is_registered {
            link.replay().await;
        }
        Ok(open)
    }

    /// Rejects a request that the source would ignore, as later releases do. A cut would wait for its response.
    pub(crate) async fn require_known(
        self: &Arc<Self>,
        context: &Arc<Context>,
        client: &Connection,
        code: RequestCode,
    ) -> Result<(), Error> {
        let Some(last) = ignored_until(code) else { return Ok(()) };
        let (link, migration) = (self.of(context, client), context.migration());
        let mut link = link.lock().await;
        if link.version.is_none() {
            let access = self.access(context, &migration)?;
            let source = Peer::new(&access.client, &migration.source, TIMEOUT);
            let response = source.call(request::get_system_topic_list_from_broker()).await;
            link.version = Some(response.map_err(|error| unreachable(&migration, &error))?.frame.version);
        }
        if link.version > Some(last) { Ok(()) } else { Err(Error::UnknownRequest(code.number())) }
    }

    /// Returns the credentials with which the group itself uses the source.
    pub(crate) fn credentials(&self, context: &Context) -> Option<Credentials> {
        self.access(context, &context.migration()).ok()?.security.credentials
    }

    /// Records a heartbeat or an unregistration, and returns whether to relay it.
    ///
    /// Apache RocketMQ lists a consumer once per connection, and the members that still ask it directly would leave queues to the
    /// duplicate. So a consumer that `keeps_old_connection` registers again only when all members have moved.
    pub(crate) async fn record(
        self: &Arc<Self>,
        context: &Arc<Context>,
        client: &Connection,
        request: &Command,
        keeps_old_connection: bool,
    ) -> bool {
        let link = self.of(context, client);
        let mut link = link.lock().await;
        link.heartbeats.record(request);
        if !link.is_registered && keeps_old_connection && self.is_listed(context, request).await == Some(true)
        {
            return false;
        }
        link.is_registered = true;
        true
    }

    /// Relays the heartbeats that [`Self::record`] has withheld. Returns whether there were any.
    pub(crate) async fn register(self: &Arc<Self>, context: &Arc<Context>, client: &Connection) -> bool {
        let link = self.of(context, client);
        let mut link = link.lock().await;
        let has_withheld = !std::mem::replace(&mut link.is_registered, true) && !link.heartbeats.is_empty();
        if has_withheld {
            link.replay().await;
        }
        has_withheld
    }

    async fn is_listed(&self, context: &Context, heartbeat: &Command) -> Option<bool> {
        let (data, migration) = (heartbeat.json::<HeartbeatData>().ok()?, context.migration());
        let access = self
            .access(context, &migration)
            .ok()
            .filter(|access| access.first_used.elapsed() < CLIENTS_COME)?;
        for consumer in &data.consumer_data_set {
            let request = request::get_consumer_list_by_group(&GetConsumerListByGroupRequestHeader {
                consumer_group: consumer.group_name.clone(),
            });
            let listed = Peer::new(&access.client, &migration.source, TIMEOUT).ask(request).await.ok()?;
            if !listed.consumer_id_list.contains(&data.client_id) {
                return Some(false);
            }
        }
        Some(!data.consumer_data_set.is_empty())
    }

    fn access(&self, context: &Context, migration: &Migration) -> Result<Access, Error> {
        let (mut known, revision) = (lock(&self.access), migration.revision);
        if let Some(access) = known.as_ref().filter(|access| access.revision == revision) {
            return Ok(access.clone());
        }
        let security = security(context, migration).map_err(Error::Unavailable)?;
        Ok(known
            .insert(Access { revision, client: security.client(), security, first_used: Instant::now() })
            .clone())
    }

    fn of(self: &Arc<Self>, context: &Arc<Context>, client: &Connection) -> Arc<tokio::sync::Mutex<Link>> {
        let mut by_client = lock(&self.by_client);
        Arc::clone(by_client.entry(client.id()).or_insert_with(|| {
            spawn(Arc::clone(self).close_after_use(Arc::clone(context), client.clone()));
            Arc::default()
        }))
    }

    async fn close_after_use(self: Arc<Self>, context: Arc<Context>, client: Connection) {
        let linger = tokio::select! {
            () = client.closed() => FLUSH_TIME,
            _ = context.await_migration(|migration| migration.phase == Phase::Done) => CALLBACK_TIMEOUT,
        };
        // The context keeps the store open.
        drop(context);
        sleep(linger).await;
        let link = lock(&self.by_client).remove(&client.id());
        if let Some(link) = link
            && let Some((_, open)) = link.lock().await.open.take()
        {
            open.close();
        }
    }
}

fn unreachable(migration: &Migration, error: &dyn Display) -> Error {
    Error::Unavailable(format!("cannot relay the request to {}: {error}; retry", migration.source))
}

impl Link {
    async fn replay(&mut self) {
        let Some((_, open)) = &self.open else { return };
        self.heartbeats.expire(Instant::now());
        for request in self.heartbeats.requests() {
            // The client's next heartbeat repeats it.
            let _ = open.request(request, TIMEOUT).await;
        }
    }
}

/// Passes the source's requests to the client.
struct Callbacks {
    context: Weak<Context>,
    client: Connection,
}

impl Service for Callbacks {
    async fn call(&self, _: &Connection, request: Command) -> Answer {
        let client = self.client.clone();
        if !request.is_oneway() {
            return Answer::later(async move {
                let response = client.request(request, CALLBACK_TIMEOUT).await;
                response.unwrap_or_else(|error| Error::ClientTimeout(error.to_string()).into())
            });
        }
        // From the cut on, a transaction check can name a record that the group does not have.
        if self.context.upgrade().is_some_and(|context| !context.is_cutting() && context.is_migrating()) {
            client.send(request);
        }
        Answer::Never
    }

    fn closed(&self, _: &Connection) {}
}
