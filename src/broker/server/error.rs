//! Startup errors.

use std::net::SocketAddr;
use std::path::PathBuf;

use crate::{metadata, store};

/// Why a broker did not start.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    /// The settings ask for something that this version cannot do.
    #[error("{0}")]
    Unsupported(String),
    /// There is a log that Apache's DLedger wrote.
    #[error(
        "{} is an Apache RocketMQ DLedger log, which Quorate cannot open directly. Run `mqadmin \
         convertDledger` to convert it to a single-broker store, then `mqadmin promoteToRaft` to make \
         that store the first member of a Raft group. Alternatively, drain the old group and start this \
         broker with another storePathRootDir",
        .0.display()
    )]
    DledgerLog(PathBuf),
    /// `brokerIP1` is no address.
    #[error("brokerIP1={name} is not an IP address or a resolvable host name: {reason}")]
    Address {
        /// As it is set.
        name: String,
        /// Why not.
        reason: String,
    },
    /// Another broker is reached at the address that this one is to have.
    #[error(
        "another broker is already running at {0}, the address that this broker would advertise; set \
         brokerIP1 to an address of this machine, or stop the other broker"
    )]
    AddressTaken(SocketAddr),
    /// There is another master of this name.
    #[error(
        "{address} is already the master of brokerName={name}, and two masters would both accept \
         messages. Keep the most recent master, because only it has the latest messages; start the other \
         broker with brokerRole=SLAVE"
    )]
    MasterThere {
        /// The name of both.
        name: String,
        /// Where it is.
        address: String,
    },
    /// A port cannot be listened on.
    #[error("cannot listen on {address}: {source}")]
    Listen {
        /// Which.
        address: String,
        /// Why not.
        source: std::io::Error,
    },
    /// The store cannot be opened.
    #[error("cannot open the store: {0}")]
    Store(#[from] store::Error),
    /// The tables cannot be read.
    #[error("cannot load metadata: {0}")]
    Metadata(#[from] metadata::Error),
    /// The threads of the log cannot be started, or the first topics not be made.
    #[error("cannot start the log: {0}")]
    Log(String),
}
