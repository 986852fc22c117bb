//! The fields of requests and responses (`extFields`), one plain struct for each kind.
//!
//! Names and types are those of RocketMQ's header classes. A field is an `Option` where Java's class does not mark it
//! `@CFNotNull`; fields of `RpcRequestHeader` are left out (`RpcFields` reads them).

mod admin;
mod auth;
mod client;
mod drain;
mod explain;
mod ha;
mod history;
pub mod idempotence;
mod lite;
mod migration;
mod namesrv;
mod offset;
mod pop;
mod pull;
mod query;
mod raft;
mod send;
mod send_fields;
mod transaction;

pub use admin::*;
pub use auth::*;
pub use client::*;
pub use drain::*;
pub use explain::*;
pub use ha::*;
pub use history::*;
pub use lite::*;
pub use migration::*;
pub use namesrv::*;
pub use offset::*;
pub use pop::*;
pub use pull::*;
pub use query::*;
pub use raft::*;
pub use send::*;
pub use send_fields::SendFields;
pub use transaction::*;
