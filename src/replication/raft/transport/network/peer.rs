//! The connections to one replica, and how a call on them fails.

use std::collections::HashMap;
use std::error::Error as _;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Duration;

use openraft::errors::{Timeout, Unreachable};
use openraft::network::RPCTypes;
use tokio::sync::watch;
use tonic::Status;

use crate::raft::transport::channel::{Channel, MESSAGE_MAX};
use crate::raft::transport::lease::{LeaseAck, LeaseRequest};
use crate::raft::transport::links::Links;
use crate::raft::transport::round_trip::RoundTrip;
use crate::raft::transport::wire;
use crate::raft::transport::wire::raft_client::RaftClient;
use crate::raft::types::{Types, Witness};

/// The newest entries or beats that each replica has answered.
pub(super) type Acks = watch::Sender<HashMap<u64, LeaseAck>>;

/// What a connection is for.
#[derive(Debug, Clone, Copy)]
pub(super) enum Lane {
    Entries,
    Beat,
    Bulk,
}

/// Another replica.
#[derive(Debug, Clone)]
pub(super) struct Peer {
    pub(super) address: String,
    pub(super) target: wire::Target,
    pub(super) channels: Result<Channels, String>,
    pub(super) lease: LeaseRequest,
    pub(super) links: Links,
    pub(super) round_trip: RoundTrip,
    pub(super) witness: Arc<Witness>,
    /// From its last response to entries or a heartbeat.
    pub(super) has_no_readers: Arc<AtomicBool>,
    acks: Acks,
}

#[derive(Debug, Clone)]
pub(super) struct Channels {
    entries: Channel,
    pub(super) beat: Channel,
    bulk: Channel,
}

impl Peer {
    pub(super) fn new(
        beat: Result<Channel, String>,
        target: wire::Target,
        address: &str,
        lease: LeaseRequest,
        links: Links,
        acks: Acks,
        round_trip: RoundTrip,
    ) -> Self {
        let channels = beat.map(|beat| Channels { entries: beat.for_data(), bulk: beat.for_data(), beat });
        Self {
            address: address.to_owned(),
            target,
            channels,
            lease,
            links,
            round_trip,
            witness: Arc::default(),
            has_no_readers: Arc::default(),
            acks,
        }
    }

    /// Returns the target of a request, with what this replica has seen of the addressee by now.
    pub(super) fn target(&self) -> wire::Target {
        wire::Target { seen: wire::seen(&self.witness, self.target.to), ..self.target.clone() }
    }

    pub(super) fn record(&self, ack: LeaseAck) {
        self.acks.send_modify(|newest| {
            let newest = newest.entry(self.target.to).or_insert(ack);
            *newest = (*newest).max(ack);
        });
    }

    pub(super) fn client(&self, lane: Lane) -> Result<RaftClient<Channel>, String> {
        let channels = self.channels.as_ref().map_err(Clone::clone)?;
        Ok(client(match lane {
            Lane::Entries => channels.entries.clone(),
            Lane::Beat => channels.beat.clone(),
            Lane::Bulk => channels.bulk.clone(),
        }))
    }

    /// Every failure but a time-out is this one: it makes openraft wait before the next attempt.
    pub(super) fn unreachable(&self, reason: impl std::fmt::Display) -> Unreachable<Types> {
        Unreachable::from_string(format!("replica {} at {}: {reason}", self.target.to, self.address))
    }

    pub(super) fn timeout(&self, action: RPCTypes, timeout: Duration) -> Timeout<Types> {
        Timeout { action, id: self.target.from, target: self.target.to, timeout }
    }
}

/// Returns what a failed call says, and its first cause.
pub(super) fn describe(status: &Status) -> String {
    let text = match status.message() {
        "" => status.code().description(),
        text => text,
    };
    let cause =
        std::iter::successors(status.source(), |&error| error.source()).last().map(ToString::to_string);
    match cause {
        Some(cause) if !text.contains(&cause) => format!("{text}: {cause}"),
        _ => text.to_owned(),
    }
}

pub(super) fn client(channel: Channel) -> RaftClient<Channel> {
    RaftClient::new(channel).max_decoding_message_size(MESSAGE_MAX).max_encoding_message_size(MESSAGE_MAX)
}
