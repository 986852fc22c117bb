//! Finds the present members of a group for a replica whose own knowledge is outdated.
//!
//! `dLegerPeers` lists the members of the first start, and the log of a replica ends where it lost contact. The result only tells
//! whom to ask. The identities in the membership decide what a response means.

use std::fmt;
use std::sync::Mutex;

use futures_util::future::BoxFuture;
use quorate_base::env::lock;

/// A replica of a group.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Peer {
    /// Its number: 1 for `n1`.
    pub id: u64,
    /// Its Raft port, `host:port`; a host name is resolved at each connection.
    pub address: String,
}

/// A search and its last result.
pub struct Locator {
    search: Box<dyn Fn() -> BoxFuture<'static, Vec<Peer>> + Send + Sync>,
    found: Mutex<Vec<Peer>>,
}

impl Locator {
    /// `search` must end within seconds, and returns nothing if it finds no group.
    pub fn new(search: impl Fn() -> BoxFuture<'static, Vec<Peer>> + Send + Sync + 'static) -> Self {
        Self { search: Box::new(search), found: Mutex::default() }
    }

    pub(crate) async fn search(&self) {
        let found = (self.search)().await;
        *lock(&self.found) = found;
    }

    pub(crate) fn found(&self) -> Vec<Peer> {
        lock(&self.found).clone()
    }

    pub(crate) fn forget(&self) {
        lock(&self.found).clear();
    }
}

impl fmt::Debug for Locator {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Locator").field("found", &self.found).finish_non_exhaustive()
    }
}
