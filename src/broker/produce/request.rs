//! The request of a send.

use std::sync::Arc;

use bytes::Bytes;
use quorate_base::message::{Properties, PropertiesRef, key};
use quorate_protocol::remoting::header::SendFields;

use crate::clients::idempotence::Attempt;
use crate::context::Context;

/// A message, a batch or a reply.
#[derive(Debug)]
pub(crate) struct SendRequest<'a> {
    pub(crate) header: SendFields<'a>,
    pub(crate) body: Bytes,
    /// The client's `MQVersion` ordinal.
    pub(crate) client_version: i32,
    /// Set if a gateway may replay the send.
    pub(crate) attempt: Option<Attempt>,
    /// The user whose quota is charged. Set only if there are quotas.
    pub(crate) payer: Option<Arc<str>>,
}

impl SendRequest<'_> {
    pub(super) fn properties(&self) -> PropertiesRef<'_> {
        PropertiesRef(self.header.properties.unwrap_or_default())
    }

    pub(super) fn is_batch(&self) -> bool {
        self.header.batch.unwrap_or(false)
    }

    /// Returns whether the producer waits for the flush and for slaves. In a Raft group it always waits for the commit,
    /// because a message that only one replica has can be lost.
    pub(super) fn waits(&self, context: &Context, properties: &Properties<'_>) -> bool {
        context.is_in_group() || self.is_batch() || properties.get(key::WAIT) != Some("false")
    }
}
