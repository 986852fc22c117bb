//! The deliveries that this replica renews for push consumers.
//!
//! The table only schedules renewals. Receipt handles do not depend on it (`consume/pop/renew.rs`), and a renewal finds out
//! if a delivery was acknowledged through another replica.

use std::collections::HashMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use quorate_base::env::lock;
use quorate_base::model::shares::{Holder, Share, Shares};
use quorate_base::model::{Group, Topic, limits};
use quorate_config::BrokerConfig;
use quorate_grpc::Peer;
use tokio::time::Instant;

use super::consumer::Consumer;
use super::receipt::Receipt;
use crate::clients::sessions::{Liveness, SessionKey};
use crate::consume::pop::Handle;

/// A consumer that holds a message for longer is taken to be stuck. Source: RocketMQ `renewMaxTimeMillis`.
const RENEWED_FOR: Duration = Duration::from_secs(3 * 3600);
/// The remaining invisible time after the session of a client has ended. Its last acknowledgements may follow.
const TERMINATED_GRACE: Duration = Duration::from_secs(1);

#[derive(Debug, Default)]
pub(super) struct Deliveries(Mutex<Table>);

#[derive(Debug, Default)]
struct Table {
    clients: HashMap<SessionKey, Client>,
    /// Counts the deliveries. Each takes less than 1 KiB.
    places: Shares,
    has_task: bool,
}

#[derive(Debug)]
struct Client {
    session: Liveness,
    deliveries: HashMap<Key, Delivery>,
}

/// Identifies what one pop took from one queue.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
struct Key {
    group: Group,
    topic: Topic,
    /// With the start as its offset.
    handle: Handle,
}

#[derive(Debug)]
struct Delivery {
    consumer: Arc<Consumer>,
    /// The connection that carried its response, or its latest acknowledgement.
    peer: Arc<Peer>,
    /// The messages that are not known to be settled, in ascending order.
    offsets: Vec<i64>,
    since: Instant,
    due: Instant,
    is_in_flight: bool,
    /// When its invisible time ends, once that was shortened because its connection or session has ended.
    shortened_to: Option<Instant>,
    _place: Share,
}

/// A renewal to perform.
#[derive(Debug)]
pub(super) struct Renewal {
    client: SessionKey,
    key: Key,
    pub(super) consumer: Arc<Consumer>,
    pub(super) handle: Handle,
    pub(super) invisible: Duration,
}

impl Key {
    fn of(consumer: &Consumer, handle: &Handle) -> Self {
        let handle = Handle { offset: handle.start, ..handle.clone() };
        Self { group: consumer.group.clone(), topic: consumer.topic.clone(), handle }
    }
}

impl Deliveries {
    /// Returns the invisible time of a delivery that will be renewed, or `None` if the share of `holder` is full.
    pub(super) fn invisible_ms(&self, config: &BrokerConfig, holder: Holder) -> Option<i64> {
        let has_room = lock(&self.0).places.check(holder, 1, limits::RENEWALS).is_ok();
        has_room.then(|| i64::try_from(step(config).as_millis()).unwrap_or(i64::MAX))
    }

    /// Adds the messages of a response. Returns true if the caller has to start the task.
    pub(super) fn add<'a>(
        &self,
        (key, session, peer): (SessionKey, Liveness, &Arc<Peer>),
        consumer: &Arc<Consumer>,
        receipts: impl Iterator<Item = &'a Receipt>,
    ) -> bool {
        let now = Instant::now();
        let due = now + step(&consumer.broker.context.config()) / 3;
        let table = &mut *lock(&self.0);
        let client = table
            .clients
            .entry(key)
            .or_insert_with(|| Client { session: session.clone(), deliveries: HashMap::new() });
        client.session = session;
        for Receipt { handle, .. } in receipts {
            let delivery = client.deliveries.entry(Key::of(consumer, handle)).or_insert_with(|| {
                let _place = table.places.charge(consumer.caller.holder, 1);
                let (consumer, offsets) = (Arc::clone(consumer), Vec::new());
                Delivery {
                    consumer,
                    peer: Arc::clone(peer),
                    offsets,
                    since: now,
                    due,
                    is_in_flight: false,
                    shortened_to: None,
                    _place,
                }
            });
            // A FIFO receive that is repeated with its attempt ID returns the same delivery.
            delivery.peer = Arc::clone(peer);
            delivery.offsets.push(handle.offset);
        }
        !std::mem::replace(&mut table.has_task, true)
    }

    /// Removes a message that was acknowledged, or that has an invisible time of its own now.
    pub(super) fn settled(
        &self,
        (client, peer): (&SessionKey, &Arc<Peer>),
        consumer: &Consumer,
        handle: &Handle,
    ) {
        let key = Key::of(consumer, handle);
        let table = &mut *lock(&self.0);
        let Some(client) = table.clients.get_mut(client) else { return };
        let Some(delivery) = client.deliveries.get_mut(&key) else { return };
        delivery.peer = Arc::clone(peer);
        delivery.offsets.retain(|offset| *offset != handle.offset);
        if delivery.offsets.is_empty() {
            client.deliveries.remove(&key);
        }
    }

    /// Returns the renewals that are due, or `None` if the table is empty and the task has to end.
    pub(super) fn take_due(&self, step: Duration) -> Option<Vec<Renewal>> {
        let (table, now, mut due) = (&mut *lock(&self.0), Instant::now(), Vec::new());
        for (session, client) in &mut table.clients {
            let has_ended = client.session.has_ended();
            client.deliveries.retain(|key, delivery| {
                if now - delivery.since > RENEWED_FOR || delivery.shortened_to.is_some_and(|end| end < now) {
                    return false;
                }
                // The response may have been lost with its connection, so a reconnect does not resume the renewals.
                // A client that did receive it can still acknowledge during the grace period, at any replica.
                let grace = if has_ended {
                    Some(TERMINATED_GRACE)
                } else {
                    delivery.peer.connection().is_closed().then_some(step / 3)
                };
                let is_changed = grace.is_some() != delivery.shortened_to.is_some();
                if !delivery.is_in_flight && (is_changed || (grace.is_none() && delivery.due <= now)) {
                    let offset = delivery.offsets.last().copied().unwrap_or(key.handle.start);
                    (delivery.is_in_flight, delivery.due) = (true, now + step / 3);
                    delivery.shortened_to = grace.map(|grace| now + grace);
                    due.push(Renewal {
                        client: session.clone(),
                        key: key.clone(),
                        consumer: Arc::clone(&delivery.consumer),
                        handle: Handle { offset, ..key.handle.clone() },
                        invisible: grace.unwrap_or(step),
                    });
                }
                true
            });
        }
        table.clients.retain(|_, client| !client.deliveries.is_empty());
        table.has_task = !table.clients.is_empty();
        table.has_task.then_some(due)
    }

    /// Records the outcome of a renewal.
    pub(super) fn finish(&self, renewal: &Renewal, outcome: Outcome) {
        let table = &mut *lock(&self.0);
        let Some(client) = table.clients.get_mut(&renewal.client) else { return };
        let Some(delivery) = client.deliveries.get_mut(&renewal.key) else { return };
        delivery.is_in_flight = false;
        match outcome {
            Outcome::Renewed => {}
            Outcome::Failed => (delivery.due, delivery.shortened_to) = (Instant::now(), None),
            Outcome::Gone => {
                client.deliveries.remove(&renewal.key);
            }
        }
    }
}

#[derive(Debug, Clone, Copy)]
pub(super) enum Outcome {
    Renewed,
    /// The renewal is repeated.
    Failed,
    /// The consumer no longer holds any message of the delivery.
    Gone,
}

/// Returns the invisible time that each renewal sets.
pub(super) fn step(config: &BrokerConfig) -> Duration {
    Duration::from_millis(config.default_invisible_time_mills).clamp(Duration::from_secs(1), RENEWED_FOR)
}
