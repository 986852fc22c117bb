//! Ends the requests and connections of a session that take too long.

use tokio::time::Instant;

use super::{IDLE_TIMEOUT, Session, TICK};
use crate::replicas::FAST_INTERVAL;

impl Session {
    /// Applies all timeouts, and sets the timer for the next one.
    pub(super) fn expire(&mut self) {
        let now = Instant::now();
        self.expire_waiting(now);
        for at in (0..self.links.len()).rev() {
            self.expire_link(at, now);
        }
        self.resolve_parked(now);
        self.close_retired_links(now);
        self.heartbeats.expire(now);
        if let Some(client) = &self.client {
            let idle = (now >= self.active + IDLE_TIMEOUT).then_some("it is idle");
            if let Some(reason) = client.stall(Some(&self.responses), now).or(idle) {
                self.lose_client(reason);
            }
        }
        let in_flight = self.links.iter().flat_map(|link| link.in_flight.values());
        let next = in_flight
            .chain(self.waiting.values())
            .map(|request| request.expiry)
            .fold(now + TICK, Instant::min);
        self.timer.as_mut().reset(next.max(now + FAST_INTERVAL));
    }

    fn expire_waiting(&mut self, now: Instant) {
        let has_link = self.has_link();
        let late = self
            .waiting
            .extract_if(.., |_, request| now >= if has_link { request.expiry } else { request.deadline });
        for (_, request) in late.collect::<Vec<_>>() {
            self.fail(&request, &self.obstacle());
        }
    }

    fn expire_link(&mut self, at: usize, now: Instant) {
        let link = &mut self.links[at];
        let late: Vec<_> = link.in_flight.extract_if(.., |_, request| now >= request.expiry).collect();
        // A direct client replaces its connection after a timeout. This client gets an error instead, so the gateway has to.
        let is_dead = !late.is_empty() && link.seems_dead(now);
        let fault = link.socket.stall(None, now).or(is_dead.then_some("it carried no response"));
        for (_, request) in late {
            let (address, ms) = (&self.links[at].target.address, request.age().as_millis());
            self.fail(&request, &format!("timed out after {ms} ms without a response from broker {address}"));
        }
        if let Some(fault) = fault {
            self.lose_link(at, &fault);
        }
    }
}
