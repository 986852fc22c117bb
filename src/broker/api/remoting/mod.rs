//! The adapter for RocketMQ's remoting protocol.

pub(crate) mod dispatch;
