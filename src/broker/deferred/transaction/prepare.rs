//! Decides whether a send starts a transaction.

use quorate_base::message::{Properties, SysFlag, key};

use crate::context::Context;
use crate::deferred::delay;
use crate::error::Error;

/// Returns whether a message is a half message. A delayed retry is not.
///
/// Source: RocketMQ `SendMessageProcessor.sendMessage`.
pub(crate) fn is_half(
    properties: &Properties<'_>,
    sys_flag: SysFlag,
    reconsume_times: i32,
) -> Result<bool, Error> {
    let marked = properties.get(key::TRAN_MSG).is_some_and(|half| half.eq_ignore_ascii_case("true"));
    let delayed = delay::level(properties) > 0;
    let half = marked && !(reconsume_times > 0 && delayed);
    if !half && !sys_flag.is_queued() {
        return Err(Error::MessageIllegal(format!(
            "sysFlag {} marks the message as transactional, but the property {}=true is missing, so the \
             message would never be delivered",
            sys_flag.0,
            key::TRAN_MSG
        )));
    }
    Ok(half)
}

/// Rejects half messages if `rejectTransactionMessage` is set.
pub(crate) fn check_allowed(context: &Context) -> Result<(), Error> {
    if context.config().reject_transaction_message {
        return Err(Error::NoPermission(format!(
            "the broker[{}] sending transaction message is forbidden (rejectTransactionMessage)",
            context.address.ip()
        )));
    }
    Ok(())
}
