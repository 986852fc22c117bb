//! The integration tests, one binary.
#![expect(clippy::unwrap_used, reason = "helpers of tests may fail where they stand")]

mod architecture;
mod classic;
mod compat;
mod consume;
mod delivery;
mod durability;
mod fuzz;
mod gateway;
mod grpc;
mod harness;
mod migration;
mod operator;
mod produce;
mod raft;
mod reference;
mod security;
mod server;
mod tools;
