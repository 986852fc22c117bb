//! The integration tests, one binary.
#![expect(clippy::unwrap_used, reason = "helpers of tests may fail where they stand")]

mod admin;
mod architecture;
mod bench;
mod broker_admin;
mod compat;
mod consumers;
mod demo;
mod dledger;
mod filter;
mod fuzz;
mod gateway;
mod group_admin;
mod harness;
mod http;
mod kill;
mod light_queues;
mod limits;
mod mixed;
mod namesrv;
mod pending;
mod pop;
mod pull;
mod raft;
mod raft_admin;
mod raft_roles;
mod recovery;
mod recreated;
mod reference;
mod replies;
mod send;
mod slaves;
mod timers;
mod transactions;
mod up;
mod wire;
