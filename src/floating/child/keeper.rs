//! Executes the orders of one replica, and removes the addresses that it no longer renews or defends.

use std::collections::{BTreeMap, VecDeque};
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::os::fd::{AsFd, BorrowedFd};
use std::time::{Duration, Instant};

use super::addresses::{self, Assigned};
use super::link::{Interface, Link, Resetter};
use super::packets::Mac;
use crate::control::{Event, LIFETIME, Order, Scope};

/// How often the interface is inspected and the addresses are renewed.
const REFRESH_INTERVAL: Duration = Duration::from_millis(500);
/// How long an order to defend the addresses applies.
const DEFENDED_FOR: Duration = Duration::from_millis(500);
/// More than a group has voters.
const HELD_MAX: usize = 16;
/// The events that wait for a paused broker. The loss of an address is always kept.
const EVENTS_MAX: usize = 64;

pub(super) struct Keeper {
    pub(super) scope: Scope,
    pub(super) events: VecDeque<Event>,
    link: Result<Link, String>,
    assigned: Vec<Assigned>,
    own_macs: Vec<Mac>,
    held: BTreeMap<IpAddr, Option<Resetter>>,
    next_refresh: Instant,
    renewed: Instant,
    defends: bool,
}

impl Keeper {
    pub(super) fn new(scope: Scope, now: Instant) -> Self {
        let (events, assigned, own_macs, held) = Default::default();
        let link = Err("the interface is not known yet".into());
        Self {
            scope,
            events,
            link,
            assigned,
            own_macs,
            held,
            next_refresh: now,
            renewed: now,
            defends: false,
        }
    }

    pub(super) fn socket(&self) -> Option<BorrowedFd<'_>> {
        self.link.as_ref().ok().map(|link| link.socket.as_fd())
    }

    pub(super) fn maintain(&mut self, now: Instant) {
        for (address, mac) in self.link.as_ref().map(Link::users).unwrap_or_default() {
            let is_held = self.held.contains_key(&address);
            if !(is_held || address == self.scope.own) || mac.is_some_and(|mac| self.own_macs.contains(&mac))
            {
                continue;
            }
            let mac = mac.map(|mac| mac.map(|byte| format!("{byte:02x}")).join(":"));
            let user =
                mac.map_or("another host".into(), |mac| format!("the host with the MAC address {mac}"));
            if is_held && !(self.defends && now < self.renewed + DEFENDED_FOR) {
                self.lose(address, format!("{user} uses it"));
            }
            self.report(Event::InUse(address, user));
        }
        if now > self.renewed + LIFETIME {
            self.lose_all("the broker did not renew it in time");
        }
        if now >= self.next_refresh {
            self.next_refresh = now + REFRESH_INTERVAL;
            if let Err(error) = self.refresh() {
                self.lose_all(&error.to_string());
                self.link = Err(error.to_string());
            }
        }
    }

    fn refresh(&mut self) -> io::Result<()> {
        // A listing can miss an entry while other addresses change, so only a second failure counts.
        let interface = self.inspect().or_else(|_| self.inspect())?;
        if !self.link.as_ref().is_ok_and(|link| link.interface == interface) {
            self.lose_all("its interface has changed");
            self.link = Ok(Link::open(interface)?);
        }
        let index = self.link()?.interface.index;
        self.held.values_mut().for_each(|resetter| *resetter = None);
        self.held.keys().try_for_each(|address| addresses::add(index, *address))
    }

    fn inspect(&mut self) -> io::Result<Interface> {
        self.assigned = addresses::list()?;
        let (interface, macs) = Interface::of(self.scope.own, &self.assigned)?;
        self.own_macs = macs;
        Ok(interface)
    }

    pub(super) fn execute(&mut self, order: &Order, now: Instant) {
        let (address, result) = match *order {
            Order::Renew { defends } => {
                (self.renewed, self.defends) = (now, defends);
                return;
            }
            Order::Release(address) => return self.release(address),
            Order::Check(address) => (address, self.link_for(address).map(drop)),
            Order::Probe(address) => (address, self.probe(address)),
            Order::Take(address) => {
                (address, self.take(address).inspect_err(|error| self.lose(address, error.to_string())))
            }
            Order::Announce(address) if self.held.contains_key(&address) => {
                (address, self.link().and_then(|link| link.announce(address)))
            }
            Order::Announce(_) => return,
            Order::Reset { server, client } => (server.ip(), self.reset(server, client)),
        };
        if let Err(error) = result {
            self.report(Event::Failed(address, error.to_string()));
        }
    }

    fn link(&self) -> io::Result<&Link> {
        self.link.as_ref().map_err(|reason| io::Error::other(reason.clone()))
    }

    /// Fails unless the address is in scope.
    fn link_for(&self, address: IpAddr) -> io::Result<&Link> {
        let (link, Scope { own, peers, .. }) = (self.link()?, &self.scope);
        let subnet = link.interface.subnet;
        Err(io::Error::other(if address != *own && !peers.is_empty() && !peers.contains(&address) {
            "floatingPeerAddresses does not list it".into()
        } else if !subnet.contains(&address) || [subnet.network(), subnet.broadcast()].contains(&address) {
            format!("it is not a host address in the subnet {subnet}; choose a spare address there")
        } else if self.assigned.iter().any(|own| own.net.addr() == address && !own.is_floating) {
            "it is a fixed address of this host; choose a spare address, which the broker adds by itself"
                .into()
        } else {
            return Ok(link);
        }))
    }

    fn probe(&mut self, address: IpAddr) -> io::Result<()> {
        self.link_for(address)?.probe(address)?;
        if !self.held.contains_key(&address) && self.assigned.iter().any(|own| own.net.addr() == address) {
            self.report(Event::InUse(address, "another process on this host".into()));
        }
        self.report(Event::Probed(address));
        Ok(())
    }

    fn take(&mut self, address: IpAddr) -> io::Result<()> {
        if self.held.len() >= HELD_MAX {
            return Err(io::Error::other(format!("the replica already holds {HELD_MAX} addresses")));
        }
        addresses::add(self.link_for(address)?.interface.index, address)?;
        self.held.insert(address, None);
        Ok(())
    }

    fn reset(&mut self, server: SocketAddr, client: SocketAddr) -> io::Result<()> {
        match self.held.get_mut(&server.ip()).filter(|_| self.scope.ports.contains(&server.port())) {
            Some(Some(resetter)) => resetter.reset(server, client),
            Some(unopened) => unopened.insert(Resetter::open(server.ip())?).reset(server, client),
            None => {}
        }
        Ok(())
    }

    fn release(&mut self, address: IpAddr) {
        if let (Some(_), Ok(link)) = (self.held.remove(&address), &self.link) {
            // After a failure, it expires.
            let _ = addresses::remove(link.interface.index, address);
            self.assigned.retain(|own| own.net != address.into());
        }
    }

    fn lose(&mut self, address: IpAddr, reason: String) {
        self.release(address);
        self.events.push_back(Event::Lost(address, reason));
    }

    fn lose_all(&mut self, reason: &str) {
        while let Some(address) = self.held.keys().next().copied() {
            self.lose(address, reason.to_owned());
        }
    }

    fn report(&mut self, event: Event) {
        if self.events.len() < EVENTS_MAX && !self.events.contains(&event) {
            self.events.push_back(event);
        }
    }
}

impl Drop for Keeper {
    fn drop(&mut self) {
        self.lose_all("the broker has exited");
    }
}
