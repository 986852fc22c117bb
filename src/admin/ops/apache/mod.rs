//! `syncGroup` and `drainGroup` for an Apache RocketMQ broker, which lacks Quorate's requests for them.

pub(super) mod broker;
pub(super) mod drain;
pub(super) mod remains;
