//! The columns of the request table, and the properties that follow from them.

use std::ops::Range;

use quorate_protocol::remoting::{Command, RequestCode};

use crate::misread::Misread;
use crate::permission::Need;

/// The codes that Apache RocketMQ does not know.
const OWN_CODES: Range<i32> = 30_000..32_768;

/// The part that a request plays for its client. It determines the order, the timeout and the limits of the request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Kind {
    /// A producer's message or batch.
    Send,
    /// The reply to a request message.
    Reply,
    /// A consumer returns a message for a retry.
    SendBack,
    /// A long poll at an offset.
    Pull,
    /// A long poll for POP. Its wait ends at an absolute time.
    Poll,
    /// It locks or unlocks queues. Clients close their connection if that takes 1 s.
    Lock,
    /// It commits an offset or a transaction, and must keep its order.
    Commit,
    /// A heartbeat or an unregistration.
    Registration,
    /// Any other request whose client waits about as long as for a send.
    Client,
    /// Its sender is a tool or a server, with a timeout of its own.
    Tool,
}

/// The replica of a Raft group that serves a request. A broker without Raft serves all requests itself.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ServedBy {
    /// For whatever commits, grants something exclusively or must return the newest state. Other replicas forward the request.
    Leader(Effect),
    /// The replica that receives it. Any other replica could, and a second execution does no harm.
    AnyReplica,
    /// Only the replica that receives it, because the request concerns that replica's state. This includes membership changes:
    /// they outlast the forwarding timeout, so operators send them to the leader directly.
    Addressee,
    /// The leader if the request updates replicated settings, otherwise the addressee.
    BySettings,
}

/// What a second execution of a request would do.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Effect {
    /// Store its messages twice.
    Store,
    /// Undo changes that were made since the first execution.
    Change,
    /// No harm.
    Repeatable,
    /// No harm if it is marked as a replay. This replaces `Store` if the request has a send ID and the group deduplicates sends.
    Replayable,
}

/// What a group does with a request while it relays its clients to the source of a migration.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Relay {
    /// It concerns this group itself.
    Own,
    Rejected,
    /// It runs on both sides and is never held, so the group knows all clients and locks at the cut.
    Mirrored,
    /// The source may hold it. After the cut, it continues here.
    Poll,
    /// The cut waits for its response.
    Write,
    /// The cut does not wait for it. Before the group has the route, it executes the request itself.
    Read,
}

/// Who may send a request to a broker that enforces no authentication.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Protection {
    /// Anyone: the requests of stock clients, and reads of status.
    Open,
    /// Anyone may create its subject. A change of an existing one needs a trusted address, which the operation checks.
    Creation,
    /// Only a trusted address, because it exports, destroys or reconfigures.
    Protected,
}

#[derive(Debug, Clone, Copy)]
pub struct Row {
    pub kind: Kind,
    pub served_by: ServedBy,
    pub protection: Protection,
    /// All of these must hold.
    pub needs: &'static [Need],
    /// A replica rejects it on a floating address that it has taken over, because a tool would mistake it for the owner.
    pub is_owner_only: bool,
    /// Its body is a list of settings, which has a limit of its own.
    pub has_settings: bool,
    relay: Option<Relay>,
    misread: Option<Misread>,
}

impl Row {
    pub(crate) const fn new(
        kind: Kind,
        served_by: ServedBy,
        protection: Protection,
        needs: &'static [Need],
    ) -> Self {
        Self {
            kind,
            served_by,
            protection,
            needs,
            is_owner_only: false,
            has_settings: false,
            relay: None,
            misread: None,
        }
    }

    pub(crate) const fn owner_only(self) -> Self {
        Self { is_owner_only: true, ..self }
    }

    pub(crate) const fn with_settings(self) -> Self {
        Self { has_settings: true, ..self }
    }

    /// Overrides [`Self::relay`].
    pub(crate) const fn relayed(self, relay: Relay) -> Self {
        Self { relay: Some(relay), ..self }
    }

    pub(crate) const fn misread_by(self, clients: Misread) -> Self {
        Self { misread: Some(clients), ..self }
    }

    /// Returns whether a producer sends it to store a message.
    pub fn is_produced(&self) -> bool {
        matches!(self.kind, Kind::Send | Kind::Reply)
    }

    /// Returns whether it can carry a send ID, by which a group stores it only once.
    pub fn is_deduplicated(&self) -> bool {
        matches!(self.kind, Kind::Send | Kind::SendBack)
    }

    /// Returns whether a broker may hold it until a message arrives.
    pub fn is_long_poll(&self) -> bool {
        matches!(self.kind, Kind::Pull | Kind::Poll)
    }

    /// Returns whether later requests of its connection must not overtake it.
    pub fn is_ordered(&self) -> bool {
        self.is_deduplicated() || matches!(self.kind, Kind::Lock | Kind::Commit)
    }

    /// Returns whether it can undo a later request, if it runs after its client has abandoned it.
    pub fn may_undo(&self) -> bool {
        self.kind == Kind::Lock || self.served_by == ServedBy::Leader(Effect::Change)
    }

    pub fn effect(&self) -> Effect {
        match self.served_by {
            ServedBy::Leader(effect) => effect,
            ServedBy::AnyReplica => Effect::Repeatable,
            ServedBy::Addressee | ServedBy::BySettings => Effect::Change,
        }
    }

    /// Returns whether a gateway may send it again, to any replica. A deduplicated request also needs its send ID.
    ///
    /// A follower reports the unknown outcome of a POP, because it stores a checkpoint. A gateway replays it, as its client would:
    /// the messages of a lost response stay invisible either way.
    pub fn is_replayed(&self) -> bool {
        self.effect() == Effect::Repeatable || self.is_deduplicated() || self.is_long_poll()
    }

    /// Returns how the sender of `request` would misread an error, if it would.
    pub fn misread(&self, request: &Command) -> Option<Misread> {
        self.misread.filter(|clients| clients.applies_to(request))
    }

    /// Like [`Self::misread`], if a broker delays its errors. Only a request for the leader fails during a failover. Other clients
    /// get an error at once, because Java clients close the connection after a timeout.
    pub fn misread_at_broker(&self, request: &Command) -> Option<Misread> {
        self.misread(request).filter(|_| matches!(self.served_by, ServedBy::Leader(_)))
    }

    /// A request for the leader counts as a write unless its row says otherwise.
    pub fn relay(&self, code: RequestCode) -> Relay {
        let is_for_leader = matches!(self.served_by, ServedBy::Leader(_));
        self.relay.unwrap_or(match self.kind {
            _ if OWN_CODES.contains(&code.number()) && is_for_leader => Relay::Rejected,
            _ if OWN_CODES.contains(&code.number()) => Relay::Own,
            Kind::Registration | Kind::Lock => Relay::Mirrored,
            Kind::Pull | Kind::Poll => Relay::Poll,
            _ if is_for_leader => Relay::Write,
            _ => Relay::Read,
        })
    }
}
