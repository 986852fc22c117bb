//! A host name whose lookups a test controls.

use std::io;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Condvar, Mutex};

use quorate_base::env::lock;

use super::connector::RESOLVER;

#[derive(Default)]
pub struct Dns {
    host: String,
    state: Mutex<State>,
    changed: Condvar,
}

#[derive(Default)]
struct State {
    addresses: Vec<SocketAddr>,
    hangs: bool,
    queries: usize,
}

impl Dns {
    /// Registers a new name, which never reaches the system's resolver.
    pub fn new(addresses: &[&str]) -> Arc<Self> {
        static NEXT: AtomicUsize = AtomicUsize::new(0);
        let host = format!("host-{}.invalid", NEXT.fetch_add(1, Ordering::Relaxed));
        let dns = Arc::new(Self { host, ..Self::default() });
        dns.set(addresses);
        let shared = Arc::clone(&dns);
        RESOLVER.name(&dns.host, Box::new(move |_| shared.lookup()));
        dns
    }

    pub fn address(&self, port: u16) -> String {
        format!("{}:{port}", self.host)
    }

    /// Without addresses, lookups fail.
    pub fn set(&self, addresses: &[&str]) {
        let mut state = lock(&self.state);
        state.addresses =
            addresses.iter().map(|ip| SocketAddr::new(ip.parse().expect("an IP address"), 0)).collect();
        state.hangs = false;
        self.changed.notify_all();
    }

    /// Blocks lookups until the next [`Dns::set`].
    pub fn hang(&self) {
        lock(&self.state).hangs = true;
    }

    pub fn queries(&self) -> usize {
        lock(&self.state).queries
    }

    fn lookup(&self) -> io::Result<Vec<SocketAddr>> {
        let mut state = lock(&self.state);
        state.queries += 1;
        let state = self.changed.wait_while(state, |state| state.hangs).expect("no lookup panics");
        if state.addresses.is_empty() {
            Err(io::Error::other("SERVFAIL"))
        } else {
            Ok(state.addresses.clone())
        }
    }
}
