//! Contacts the other members on behalf of a store that is not open.

use futures_util::future::join_all;
use quorate_base::env::EventLoop;

use crate::raft::context::HELLO_TIMEOUT;
use crate::raft::transport::wire::{self, HelloResponse};
use crate::raft::transport::{Connections, Replica, Sockets, Timing};
use crate::{GroupSettings, Peer};

/// Returns the connections, and the Hello response of each peer whose membership has the store with this identity.
pub(crate) async fn greet_members(
    settings: &GroupSettings,
    identity: u128,
    sockets: Sockets,
) -> (Connections, Vec<(Peer, HelloResponse)>) {
    let own = Replica { group: settings.group.clone(), id: settings.id, identity };
    let timing = Timing::new(settings.heartbeat(), settings.lease());
    let (event_loop, _owner) = EventLoop::on_current_runtime();
    let connections = Connections::new(own, timing, sockets, event_loop);
    let identity = wire::identity_to_bytes(identity);
    settings.locate().await;
    let requests =
        settings.known_peers().into_iter().filter(|peer| peer.id != settings.id).map(async |peer| {
            let hello = connections.hello(peer.id, &peer.address, HELLO_TIMEOUT).await.ok()?;
            // Any other replica belongs to another group of this name.
            hello.members.iter().any(|member| member.identity == identity).then_some((peer, hello))
        });
    let hellos = join_all(Vec::from_iter(requests)).await.into_iter().flatten().collect();
    (connections, hellos)
}
