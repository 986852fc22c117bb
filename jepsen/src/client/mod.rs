//! The suite's own protocol clients. They never retry, so each request has one recorded outcome.

pub(crate) mod grpc;
mod remoting;
pub(crate) mod security;

pub(crate) use remoting::{
    Answer, Caller, Message, PullResponse, Pulled, Sent, encode_properties, pull_request, topic_request,
};
