//! Lets a program that embeds a gateway observe and change its traffic, as `quorate up --chaos` does.
//!
//! Only [`crate::embed`] takes an interceptor. No option, setting or request gives one to `quorate gateway`.

use std::fmt::Debug;
use std::net::SocketAddr;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use quorate_grpc::{Method, Status};
use quorate_protocol::remoting::Command;

/// What the client gets for a remoting response.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Delivery {
    Unchanged,
    /// The interceptor has changed the header.
    Edited,
    Dropped,
}

/// A remoting request to a broker group.
#[derive(Debug, Clone, Copy)]
pub struct Exchange<'a> {
    pub client: SocketAddr,
    pub broker_name: &'a str,
    pub request: &'a Command,
    /// The time since it arrived.
    pub age: Duration,
}

/// The messages of a gRPC response, with their prefixes.
pub type Reply<'a> = BoxFuture<'a, Result<Bytes, Status>>;
/// Relays a gRPC call. Its message has no prefix.
pub type Next = Box<dyn FnOnce(Method, Bytes) -> Reply<'static> + Send>;

pub trait Interceptor: Debug + Send + Sync {
    /// Returns a response to keep a remoting request from the broker.
    fn request(&self, exchange: Exchange<'_>) -> Option<Command>;

    /// Sees the end of a relayed remoting request. There is no response if the gateway has given up.
    fn response(&self, exchange: Exchange<'_>, response: Option<&mut Command>) -> Delivery;

    /// Serves a gRPC call with one request message.
    fn call<'a>(&'a self, client_id: &'a str, method: Method, message: Bytes, next: Next) -> Reply<'a>;
}
