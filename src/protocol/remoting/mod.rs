//! RocketMQ's remoting protocol: frames, headers, bodies, and the two ends of a connection.
//!
//! Knows how things look on the wire and nothing of what they mean: no broker state lives here.

pub(crate) mod admission;
pub(crate) mod anonymous;
pub mod body;
pub(crate) mod budget;
pub mod client;
pub mod code;
mod command;
mod connection;
mod ext_fields;
pub mod frame;
pub mod header;
pub mod json;
pub(crate) mod pacing;
pub(crate) mod request_metrics;
pub mod server;
pub mod signature;
pub(crate) mod wrong_port;

pub use body::Body;
pub(crate) use client::ClientSecurity;
pub use client::{Client, ClientConfig};
pub use code::{RequestCode, ResponseCode};
pub use command::{Command, HeaderError, Language, RpcFields, SerializeType, version};
pub(crate) use connection::proxy;
pub use connection::{Answer, CallError, Connection, Service};
pub use ext_fields::ExtFields;
pub use server::{Server, ServerConfig};
