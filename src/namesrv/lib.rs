//! The name server: tells clients where topics are, as brokers registered them.
//!
//! Each name server stands alone: brokers register with all of them, and a client asks one. Only the KV config, the settings
//! and the owners of names are on disk. `Namesrv::answer` is the table of requests; `routes.rs` is what it is all about.

mod access;
mod certificates;
mod handlers;
mod http;
mod kv;
mod meter;
mod owners_file;
mod process;
mod protection;
mod refusal;
mod routes;
mod serve;
mod settings;

use std::collections::HashMap;
use std::sync::{Arc, Mutex, MutexGuard, RwLock, RwLockReadGuard, RwLockWriteGuard};
use std::time::{Duration, Instant};

pub use process::{command, run_main};
use quorate_base::env::{Clock, lock, read_lock, spawn_blocking, write_lock};
use quorate_base::model::limits;
use quorate_protocol::remoting::body::{Claimant, NameClaims};
use quorate_protocol::remoting::budget::InputBudget;
use quorate_protocol::remoting::header::{
    BrokerNameRequestHeader, MIN_UPTIME_MS, REGISTRATION_IGNORED, RegisterBrokerResponseHeader,
};
use quorate_protocol::remoting::request_metrics::RequestMetrics;
use quorate_protocol::remoting::{Answer, Command, Connection, RequestCode, ResponseCode, Service, json};
pub use serve::{Running, StartError, start};
use tokio::sync::{Semaphore, mpsc, watch};
use tracing::{debug, warn};

use self::access::Access;
use self::handlers::{broker, settings as config_requests, success, topic};
use self::kv::{KvStore, ORDER_TOPICS};
use self::meter::Meter;
use self::owners_file::OwnersFile;
use self::refusal::Refusal;
use self::routes::{MinIdChange, RouteTable, UnitFilter};
use self::settings::Settings;

/// A registration longer than this is read on a thread of its own: some ten thousand topics take a hundred
/// milliseconds, in which no other connection would be served.
const LONG_BODY_BYTES: usize = 32 << 10;

/// After a start, lookups wait this long for the remembered groups to register. Clients time out after 3 s.
const REGISTRATION_WAIT: Duration = Duration::from_millis(2500);
const REGISTRATION_POLL: Duration = Duration::from_millis(10);

/// Everything that a request can be about. Locks are held for moments and never while waiting; whoever needs two takes
/// `routes` before `kv`.
struct Namesrv {
    routes: Arc<RwLock<RouteTable>>,
    kv: KvStore,
    owners: OwnersFile,
    access: Access,
    settings: Settings,
    /// Connections over which brokers registered, by id, to close those of silent ones.
    brokers: Mutex<HashMap<u64, Connection>>,
    /// Takes what brokers have to be told to the task that tells them.
    changes: mpsc::Sender<MinIdChange>,
    clock: Clock,
    started: Instant,
    /// Lets `rollingRestart` recognize a restart.
    started_ms: i64,
    /// Until when lookups wait for the remembered groups.
    waits_until: tokio::time::Instant,
    /// True during the shutdown, which closes the brokers' connections before the last lookups are answered.
    is_stopping: watch::Receiver<bool>,
    /// Bounds the requests that are worked on at a time.
    turns: Semaphore,
    requests: RequestMetrics,
}

impl Service for Namesrv {
    async fn call(&self, connection: &Connection, request: Command) -> Answer {
        let timer = self.requests.start(&request, false);
        // The wait must not count towards the uptime that a broker demands.
        if request.request_code() == Some(RequestCode::GetRouteinfoByTopic) && !self.is_too_new_for(&request)
        {
            self.await_masters().await;
        }
        let _turn = self.turns.acquire().await;
        timer.until(match self.answer_if_allowed(connection, &request).await {
            Ok(response) => Answer::Now(response),
            Err(refusal) => {
                debug!(code = request.code, peer = %connection.peer(), %refusal, "rejected a request");
                Answer::Now(refusal.response())
            }
        })
    }

    fn closed(&self, connection: &Connection) {
        if self.brokers().remove(&connection.id()).is_some() && !*self.is_stopping.borrow() {
            let changes = self.routes_mut().disconnected(connection.id(), self.clock.now_ms());
            self.tell(changes);
        }
    }
}

impl Namesrv {
    async fn answer_if_allowed(
        &self,
        connection: &Connection,
        request: &Command,
    ) -> Result<Command, Refusal> {
        let (is_signed, change) = self.access.admit(connection, request)?;
        if !is_signed && let Err(refusal) = self.check_protection(connection, request).await {
            // A replaced group must still learn of its successor.
            let is_claim = request.request_code() == Some(RequestCode::AnnounceClaim);
            let claimant = is_claim.then(|| request.json::<Claimant>().ok()).flatten().ok_or(refusal)?;
            return Ok(
                success().with_json(&self.routes().claims_to(&claimant.broker_name, self.clock.now_ms()))
            );
        }
        let answer = self.answer(connection, request).await;
        match change {
            Some(change) => Ok(change.finish(answer.unwrap_or_else(|refusal| refusal.response()))),
            None => answer,
        }
    }

    /// Does what a request asks for. From here every request code leads to its handler.
    async fn answer(&self, connection: &Connection, request: &Command) -> Result<Command, Refusal> {
        use RequestCode as Code;
        let config = self.settings.current();
        let now_ms = self.clock.now_ms();
        let code = request.request_code().filter(|code| access::kind(*code) != access::Kind::Unserved);
        let Some(code) = code else { return Ok(Command::not_supported(request.code)) };
        match code {
            Code::PutKvConfig => handlers::kv::put(&self.kv, request, now_ms).await,
            Code::GetKvConfig => handlers::kv::get(&self.kv, request),
            Code::DeleteKvConfig => handlers::kv::delete(&self.kv, request, now_ms).await,
            Code::SyncKvConfig => handlers::kv::sync(&self.kv, request).await,
            Code::GetKvlistByNamespace => handlers::kv::list(&self.kv, request),

            Code::RegisterBroker => self.register_broker(connection, request).await,
            Code::UnregisterBroker => self.unregister_broker(connection, request),
            Code::AnnounceClaim => self.announce_claim(connection, request).await,
            Code::AssignName => {
                let sender = self.sender(connection, request);
                self.routes_mut().assign(request.json()?, &sender, now_ms)?;
                self.owners.save(&self.routes).await;
                Ok(success())
            }
            Code::ForgetName => {
                let BrokerNameRequestHeader { broker_name } = request.header()?;
                if !self.routes_mut().forget(&broker_name) {
                    return Err(Refusal::Registered(broker_name));
                }
                self.owners.save(&self.routes).await;
                Ok(success())
            }
            Code::GetClaims => {
                let response = Command::response(ResponseCode::Success)
                    .with_field("bootTimestamp", self.started_ms.to_string());
                Ok(response.with_json(&self.routes().all_claims(now_ms)))
            }
            Code::BrokerHeartbeat => broker::heartbeat(&mut self.routes_mut(), request, now_ms),
            Code::QueryDataVersion => broker::data_version(&mut self.routes_mut(), request, now_ms),
            Code::GetBrokerClusterInfo => Ok(broker::clusters(&self.routes(), request)),
            Code::GetBrokerMemberGroup => broker::members(&self.routes(), request),
            Code::WipeWritePermOfBroker => broker::wipe_write_perm(&mut self.routes_mut(), request),
            Code::AddWritePermOfBroker => broker::add_write_perm(&mut self.routes_mut(), request),

            Code::GetRouteinfoByTopic => {
                if self.is_waiting_for_brokers() || self.is_too_new_for(request) {
                    return Err(Refusal::NotReady);
                }
                topic::route(&self.routes(), &self.kv, &config, request, now_ms)
            }
            Code::GetAllTopicListFromNameserver => topic::all(&self.routes(), &config),
            Code::GetTopicsByCluster => topic::of_cluster(&self.routes(), &config, request),
            Code::GetSystemTopicListFromNs => Ok(topic::system(&self.routes())),
            Code::GetUnitTopicList => topic::unit(&self.routes(), &config, UnitFilter::Unit),
            Code::GetHasUnitSubTopicList => topic::unit(&self.routes(), &config, UnitFilter::HasUnitSub),
            Code::GetHasUnitSubUnunitTopicList => {
                topic::unit(&self.routes(), &config, UnitFilter::HasUnitSubButNotUnit)
            }
            Code::RegisterTopicInNamesrv => topic::register(&mut self.routes_mut(), &config, request),
            Code::DeleteTopicInNamesrv => topic::delete(&mut self.routes_mut(), request),

            Code::UpdateNamesrvConfig => config_requests::update(&self.settings, request).await,
            Code::GetNamesrvConfig => {
                Ok(self.access.confirm_user(request, config_requests::get(&self.settings)))
            }

            _ => Ok(Command::not_supported(request.code)),
        }
    }

    async fn register_broker(&self, connection: &Connection, request: &Command) -> Result<Command, Refusal> {
        let config = self.settings.current();
        // First of all, so that a connection that closes meanwhile finds it.
        self.brokers().insert(connection.id(), connection.clone());
        let register = {
            let origin = (connection.id(), self.sender(connection, request));
            let (routes, request) = (Arc::clone(&self.routes), request.clone());
            let (now_ms, replaces) = (self.clock.now_ms(), config.delete_topic_with_broker_registration);
            let routes_max = limits::ROUTES.at(config.routes_max);
            move |meter: json::Meter<'_>| {
                let registration = broker::registration(&request, origin, now_ms, replaces, meter)?;
                registration.check_limits()?;
                let registered = write_lock(&routes).register_within(registration, routes_max)?;
                Ok::<_, Refusal>(registered)
            }
        };
        // A short compressed body can inflate a thousandfold.
        let (registered, left_out) = if request.body.len() > LONG_BODY_BYTES || broker::is_compressed(request)
        {
            let meter = Meter::new(InputBudget::of_process(config.input_bytes_max));
            let metered = move || {
                register(&|bytes| meter.charge(bytes))
                    .map_err(|refusal| meter.check().map_or_else(Refusal::OverBudget, |()| refusal))
            };
            spawn_blocking(metered).await.expect("reading a registration does not panic")?
        } else {
            register(json::UNMETERED)?
        };
        self.tell(registered.change);
        self.owners.save(&self.routes).await;
        if let Some(exceeded) = left_out {
            warn!(peer = %connection.peer(), "rejected a broker's new routes: {exceeded}");
            return Err(exceeded.into());
        }
        let response = Command::response(ResponseCode::Success).with_header(&RegisterBrokerResponseHeader {
            ha_server_addr: registered.ha_address,
            master_addr: registered.master_address,
        });
        if let Some(reason) = registered.ignored {
            return Ok(response.with_field(REGISTRATION_IGNORED, reason));
        }
        let order_topics =
            config.return_order_topic_config_to_broker.then(|| self.kv.read().list(ORDER_TOPICS));
        Ok(match order_topics.flatten() {
            Some(table) => response.with_json(&table),
            None => response,
        })
    }

    async fn announce_claim(&self, connection: &Connection, request: &Command) -> Result<Command, Refusal> {
        let claimant: Claimant = request.json()?;
        let (name, now_ms) = (claimant.broker_name.clone(), self.clock.now_ms());
        self.brokers().insert(connection.id(), connection.clone());
        let sender = self.sender(connection, request);
        let conflict = self.routes_mut().announce(claimant, &sender, connection.id(), now_ms)?;
        self.owners.save(&self.routes).await;
        Ok(success().with_json(&NameClaims { conflict, ..self.routes().claims_to(&name, now_ms) }))
    }

    fn unregister_broker(&self, connection: &Connection, request: &Command) -> Result<Command, Refusal> {
        let (broker_name, member) = broker::leave(request)?;
        let change = {
            let mut routes = self.routes_mut();
            // It may have been started again since.
            let is_late = routes.has_left(&member, connection.id());
            (!is_late).then(|| routes.unregister(&broker_name, &member, self.clock.now_ms())).flatten()
        };
        self.tell(change);
        Ok(Command::response(ResponseCode::Success))
    }

    /// Waits briefly after a start. A route without one of its groups would move the keys of ordered messages.
    async fn await_masters(&self) {
        while tokio::time::Instant::now() < self.waits_until && !self.routes().has_all_masters() {
            tokio::time::sleep(REGISTRATION_POLL).await;
        }
    }

    /// Returns whether `needWaitForService` still holds back route requests.
    fn is_waiting_for_brokers(&self) -> bool {
        let config = self.settings.current();
        let wait = Duration::from_secs(config.wait_seconds_for_service);
        config.need_wait_for_service && self.clock.elapsed(self.started) < wait
    }

    /// Returns whether a route request asks for a longer uptime, in which the brokers can register.
    fn is_too_new_for(&self, request: &Command) -> bool {
        let uptime_ms = request.ext_fields.get(MIN_UPTIME_MS).and_then(|text| text.parse().ok());
        uptime_ms.is_some_and(|ms| self.clock.elapsed(self.started) < Duration::from_millis(ms))
    }

    /// Takes out silent brokers and closes their connections.
    fn expire(&self) {
        let interval_ms =
            i64::try_from(self.settings.current().scan_not_active_broker_interval).unwrap_or(5000);
        let expired = self.routes_mut().expire(self.clock.now_ms(), interval_ms);
        self.routes_mut().recount_routes(self.settings.current().routes_max);
        for id in expired.connections {
            // Its end takes out whoever else registered over it.
            if let Some(connection) = self.brokers().get(&id) {
                connection.close_because("the heartbeat of its broker timed out");
            }
        }
        self.tell(expired.changes);
    }

    /// Has brokers told of a new smallest id, if the settings ask for it.
    fn tell(&self, changes: impl IntoIterator<Item = MinIdChange>) {
        if !self.settings.current().notify_min_broker_id_changed {
            return;
        }
        for change in changes {
            if self.changes.try_send(change).is_err() {
                warn!("dropped a minimum broker ID notification: the queue is full");
            }
        }
    }

    fn routes(&self) -> RwLockReadGuard<'_, RouteTable> {
        read_lock(&self.routes)
    }

    fn routes_mut(&self) -> RwLockWriteGuard<'_, RouteTable> {
        write_lock(&self.routes)
    }

    fn brokers(&self) -> MutexGuard<'_, HashMap<u64, Connection>> {
        lock(&self.brokers)
    }
}
