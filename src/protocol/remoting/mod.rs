//! RocketMQ's remoting protocol: frames, headers, bodies, and the two ends of a connection.
//!
//! Knows how things look on the wire and nothing of what they mean: no broker state lives here.

pub mod admission;
pub mod anonymous;
pub mod body;
pub mod budget;
pub mod client;
pub mod code;
mod command;
mod connection;
pub mod connection_check;
mod ext_fields;
pub mod frame;
pub mod header;
pub mod heartbeats;
pub mod json;
pub mod pacing;
pub mod request_metrics;
pub mod server;
pub mod signature;
pub mod wrong_port;

pub use body::Body;
pub use client::{Client, ClientConfig, ClientSecurity};
pub use code::{RequestCode, ResponseCode};
pub use command::{Command, HeaderError, Language, RELAYED_FOR, RpcFields, SerializeType, version};
pub use connection::{Answer, CallError, Connection, Service, backlog, proxy};
pub use ext_fields::ExtFields;
pub use server::{Observer, Server, ServerConfig};
