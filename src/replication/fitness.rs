//! Why a replica is unfit to lead. `raft/fitness/` decides it.

/// In ascending severity. The numbers are those of `FitnessReport` in `proto/raft.proto`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum UnfitCause {
    NameServersUnreachable = 1,
    ClientPortUnreachable = 2,
    /// The store lacks disk space or file descriptors.
    StorageFull = 3,
    /// Entries are not written, applied or committed in time.
    Stalled = 4,
}

impl UnfitCause {
    pub const ALL: [Self; 4] =
        [Self::NameServersUnreachable, Self::ClientPortUnreachable, Self::StorageFull, Self::Stalled];

    /// Returns the name in metrics and in the Raft status.
    pub fn name(self) -> &'static str {
        match self {
            Self::NameServersUnreachable => "name_servers_unreachable",
            Self::ClientPortUnreachable => "client_port_unreachable",
            Self::StorageFull => "storage_full",
            Self::Stalled => "stalled",
        }
    }

    pub fn remedy(self) -> &'static str {
        match self {
            Self::NameServersUnreachable => "check namesrvAddr, the name servers and the network",
            Self::ClientPortUnreachable => "check brokerIP1, listenPort, the firewall and the network",
            Self::StorageFull => "check the free disk space and the open file limit",
            Self::Stalled => "check its disk, CPU, memory and network",
        }
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Unfit {
    pub cause: UnfitCause,
    /// The cause with its details, for operators.
    pub reason: String,
}

/// What a broker probes for the verdict.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Probed {
    /// Reachable if any of them is.
    NameServers,
    /// The client port of another member.
    Member(u64),
}
