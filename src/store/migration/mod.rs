//! Offline migration: reading DLedger logs, converting them, and exporting a store for promotion to Raft.

pub(super) mod convert;
pub(super) mod dledger;
pub(super) mod export;
pub(super) mod restore_point;
#[cfg(test)]
mod tests;
