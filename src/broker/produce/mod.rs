//! Sends and request-reply.

pub(crate) mod request_reply;
pub(crate) mod send;
