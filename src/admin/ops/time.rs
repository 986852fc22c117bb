//! Parses every time that an operator gives to `mqadmin` or the console.

use std::ops::Range;

use jiff::Timestamp;
use quorate_base::env::{Clock, Zone, civil, days_since_1970};

const FORMATS: &str = "expected Unix milliseconds, now, RFC 3339 such as 2026-01-31T23:59:59+08:00, or a local time as \
                       yyyyMMddHHmmss or yyyy-MM-dd#HH:mm:ss:SSS";
/// From 2000 to 2286. Seconds, microseconds and dates without separators are outside this range.
const PLAUSIBLE_MS: Range<i64> = 946_684_800_000..10_000_000_000_000;
/// A time may come from a host whose clock is this far ahead.
const CLOCK_SKEW_MAX_MS: i64 = 60_000;

/// Returns Unix milliseconds. It accepts what scripts use for an open end: -1, 0, 1, a row of nines and Java's `Long.MAX_VALUE`.
pub(crate) fn parse(text: &str) -> Result<i64, String> {
    parse_in(text.trim(), &Zone::of_machine())
}

/// Like [`parse`], for a command that deletes or skips what is older. A future time would select everything.
pub(crate) fn parse_past(text: &str) -> Result<i64, String> {
    let ms = parse(text)?;
    if ms > Clock::system().now_ms() + CLOCK_SKEW_MAX_MS {
        return Err(format!("{} is in the future; check the time zone, or use now", describe(ms)));
    }
    Ok(ms)
}

/// Returns a time in RFC 3339, with the offset of this machine.
pub(crate) fn describe(ms: i64) -> String {
    let offset_s = i32::try_from(Zone::of_machine().offset_s(ms.div_euclid(1000))).unwrap_or(0);
    match (Timestamp::from_millisecond(ms), jiff::tz::Offset::from_seconds(offset_s)) {
        (Ok(time), Ok(offset)) => time.display_with_offset(offset).to_string(),
        _ => ms.to_string(),
    }
}

fn parse_in(text: &str, zone: &Zone) -> Result<i64, String> {
    if text.eq_ignore_ascii_case("now") {
        return Ok(Clock::system().now_ms());
    }
    let local = || local_ms(fields(text)?, zone);
    if let Some(ms) = local().or_else(|| text.parse().ok().map(Timestamp::as_millisecond)) {
        // A reset takes a negative time for the end of the queue.
        return Ok(ms.max(0));
    }
    match text.parse().map_err(|_| FORMATS)? {
        ms @ (-1..=1 | i64::MAX) => Ok(ms),
        ms if PLAUSIBLE_MS.contains(&ms) => Ok(ms),
        ms if ms >= PLAUSIBLE_MS.end && text.bytes().all(|digit| digit == b'9') => Ok(ms),
        ms => Err(format!("{ms} is not a plausible time (Unix milliseconds have 13 digits); {FORMATS}")),
    }
}

/// Splits a local time into its fields, from the year to the millisecond.
fn fields(text: &str) -> Option<[i64; 7]> {
    let parts: Vec<&str> = if text.len() == 14 && text.bytes().all(|digit| digit.is_ascii_digit()) {
        vec![&text[..4], &text[4..6], &text[6..8], &text[8..10], &text[10..12], &text[12..], "0"]
    } else {
        let (date, time) = text.split_once('#')?;
        date.splitn(3, '-').chain(time.splitn(4, ':')).collect()
    };
    parts.into_iter().map(|part| part.parse().ok()).collect::<Option<Vec<i64>>>()?.try_into().ok()
}

fn local_ms([year, month, day, hour, minute, second, ms]: [i64; 7], zone: &Zone) -> Option<i64> {
    let in_range = (1..=12).contains(&month) && (1..=31).contains(&day) && (1900..=9999).contains(&year);
    let in_day = (0..24).contains(&hour) && (0..60).contains(&minute) && (0..61).contains(&second);
    if !in_range || !in_day || !(0..1000).contains(&ms) {
        return None;
    }
    let days = days_since_1970(year, month, day);
    let local_s = days * 86_400 + hour * 3600 + minute * 60 + second;
    // The offset at the local time, corrected once, is exact but for the hour that a switch repeats.
    let guess = local_s - zone.offset_s(local_s);
    (civil(days) == (year, month, day)).then(|| (local_s - zone.offset_s(guess)) * 1000 + ms)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn all_formats_name_the_same_time() {
        let (zone, ms) = (Zone::of_rule("CST-8").unwrap(), 1_795_240_485_000);
        let texts = "1795240485000 20261121135445 2026-11-21#13:54:45:000 2026-11-21T05:54:45Z 2026-11-21T13:54:45+08:00";
        for text in texts.split(' ').chain([describe(ms).as_str()]) {
            assert_eq!(parse_in(text, &zone), Ok(ms), "{text}");
        }
        assert_eq!(parse_in("1970-01-01#00:00:00:000", &zone), Ok(0), "the start of a queue, not its end");
    }

    #[test]
    fn other_units_and_incomplete_dates_are_rejected() {
        let texts = " x 60 -3600 1798476289 20261228 202612281705 20261328170501 20261228170501000 1798476289000000 \
                     1798476289000000000 2026-01-01 2026-01-01T00:00:00 26-01-01#00:00:00:000 2026-02-30#00:00:00:000 \
                     2026-01-01#00:00:00 2026年1月1日";
        for text in texts.split(' ') {
            assert!(parse(text).is_err_and(|error| error.contains(FORMATS)), "{text}");
        }
    }

    #[test]
    fn only_a_search_may_end_in_the_future() {
        for text in ["2262-12-28#16:44:49:000", "9999999999999", "99999999999999", "9223372036854775807"] {
            assert!(parse(text).is_ok() && parse_past(text).unwrap_err().contains("future"), "{text}");
        }
        assert_eq!(["-1", "0", " 1 "].map(parse_past), [Ok(-1), Ok(0), Ok(1)]);
        assert!(parse_past("NOW").is_ok_and(|ms| PLAUSIBLE_MS.contains(&ms)));
    }
}
