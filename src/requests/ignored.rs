//! The requests to which an old release of Apache RocketMQ never responds.

use quorate_protocol::remoting::RequestCode;

/// The frame versions of 4.5.2, 4.6.0 and 4.9.0. Later releases reject a request that they do not know.
const V4_5_2: i32 = 317;
const V4_6_0: i32 = 333;
const V4_9_0: i32 = 393;

/// Returns the newest frame version of a broker that ignores `code`, or `None` if all brokers from 4.5.0 on know it.
///
/// Source: RocketMQ's `BrokerController.registerProcessor` and `AdminBrokerProcessor` of those releases.
pub fn ignored_until(code: RequestCode) -> Option<i32> {
    match code.number() {
        10..=12 | 14 | 15 | 17 | 21 | 25 | 26 | 28..=38 | 41..=43 | 45 | 46 => None,
        200..=204 | 207 | 208 | 215 | 222 | 223 => None,
        300 | 301 | 303 | 305..=310 | 314..=317 | 320 | 321 => None,
        50..=53 | 323 => Some(V4_5_2 - 1),
        54 | 324 | 325 => Some(V4_6_0 - 1),
        _ => Some(V4_9_0),
    }
}
