//! Connects the journal to a gateway.

use bytes::Bytes;
use quorate_gateway::intercept::{Delivery, Exchange, Interceptor, Next, Reply};
use quorate_grpc::Method;
use quorate_protocol::remoting::Command;

use super::journal::Journal;
use super::{grpc, remoting};

impl Interceptor for Journal {
    fn request(&self, exchange: Exchange<'_>) -> Option<Command> {
        remoting::request(self, exchange)
    }

    fn response(&self, exchange: Exchange<'_>, response: Option<&mut Command>) -> Delivery {
        remoting::response(self, exchange, response)
    }

    fn call<'a>(&'a self, client_id: &'a str, method: Method, message: Bytes, next: Next) -> Reply<'a> {
        match method {
            Method::SendMessage => Box::pin(grpc::send(self, client_id, message, next)),
            Method::ReceiveMessage | Method::PullMessage => {
                Box::pin(grpc::poll(self, client_id, method, message, next))
            }
            Method::AckMessage => Box::pin(grpc::acknowledge(self, message, next)),
            Method::EndTransaction => Box::pin(grpc::end_transaction(self, message, next)),
            _ => next(method, message),
        }
    }
}
