//! The classification of sent messages in metrics.

use quorate_base::message::{Properties, key};

/// The type of a sent message, derived from its properties.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum MessageType {
    Normal,
    Fifo,
    Delay,
    Transaction,
}

impl MessageType {
    pub(crate) const ALL: [Self; 4] = [Self::Normal, Self::Fifo, Self::Delay, Self::Transaction];

    /// Source: RocketMQ `BrokerMetricsManager.getMessageType`.
    pub(crate) fn of(properties: &Properties<'_>) -> Self {
        const DELAYS: [&str; 5] = [
            key::START_DELIVER_TIME,
            key::DELAY,
            key::TIMER_DELIVER_MS,
            key::TIMER_DELAY_SEC,
            key::TIMER_DELAY_MS,
        ];
        if properties.get(key::TRAN_MSG).is_some_and(|half| half.eq_ignore_ascii_case("true")) {
            Self::Transaction
        } else if properties.get(key::SHARDING_KEY).is_some() {
            Self::Fifo
        } else if DELAYS.iter().any(|name| properties.get(name).is_some()) {
            Self::Delay
        } else {
            Self::Normal
        }
    }

    /// Returns the value of the `message_type` metric label.
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Normal => "normal",
            Self::Fifo => "fifo",
            Self::Delay => "delay",
            Self::Transaction => "transaction",
        }
    }
}
