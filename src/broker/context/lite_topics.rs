//! Lite topics, which are not built. What names one is refused: it would get or change what is its parent topic's.

use crate::error::Error;

/// Refuses a lite topic. Source of what counts as one: RocketMQ `LiteUtil`, `SendMessageProcessor`.
pub(crate) fn refuse(topic: Option<&str>) -> Result<(), Error> {
    match topic {
        Some(text) if !text.trim().is_empty() => Err(Error::NotBuilt(format!("the lite topic {text}"))),
        _ => Ok(()),
    }
}
