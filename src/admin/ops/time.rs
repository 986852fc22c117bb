//! Parses every time that an operator gives to `mqadmin` or the console.

use std::ops::Range;

use jiff::civil::DateTime;
use jiff::{Span, SpanRelativeTo, Timestamp, ZonedDateTime};
use quorate_base::env::{Clock, Zone};

const FORMATS: &str = "expected Unix milliseconds, now, an age such as 10m or 2d, RFC 3339 such as 2026-01-31T23:59:59+08:00, or a local time as \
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
    local(ms, |time| time.timestamp().display_with_offset(time.offset()).to_string())
}

/// Formats a time in this machine's zone. Clients choose some times, and one that is beyond the calendar stays a number.
pub(crate) fn local(ms: i64, format: impl FnOnce(ZonedDateTime) -> String) -> String {
    let time = Zone::of_machine().at(ms);
    if time.timestamp().as_millisecond() == ms { format(time) } else { ms.to_string() }
}

fn parse_in(text: &str, zone: &Zone) -> Result<i64, String> {
    if text.eq_ignore_ascii_case("now") {
        return Ok(Clock::system().now_ms());
    }
    if text.starts_with(|c: char| c.is_ascii_digit())
        && let Ok(age) =
            text.parse::<Span>().and_then(|span| span.to_duration(SpanRelativeTo::days_are_24_hours()))
        && text.ends_with(char::is_alphabetic)
    {
        return Ok(Clock::system()
            .now_ms()
            .saturating_sub(age.as_millis().try_into().unwrap_or(i64::MAX))
            .max(0));
    }
    let local_ms = parse_local(text).map(|time| zone.ms_of(time));
    if let Some(ms) = local_ms.or_else(|| text.parse().ok().map(Timestamp::as_millisecond)) {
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

fn parse_local(text: &str) -> Option<DateTime> {
    let time = match text.rsplit_once(':') {
        // Java's SSS is a number of milliseconds, while `%f` would read `5` as half a second.
        Some((seconds, ms)) => {
            DateTime::strptime("%F#%T", seconds).ok()?.with().millisecond(ms.parse().ok()?).build().ok()?
        }
        // With fewer digits, this pattern would also match Unix milliseconds.
        None if text.len() == 14 => DateTime::strptime("%Y%m%d%H%M%S", text).ok()?,
        None => return None,
    };
    // `%Y` also accepts a year of two digits.
    (time.year() >= 1900).then_some(time)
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
        assert_eq!(parse_in("2026-11-21#13:54:45:5", &zone), Ok(ms + 5));
        assert_eq!(parse_in("2026-1-2#3:4:5:6", &zone), parse_in("2026-01-02#03:04:05:006", &zone));
        assert_eq!(parse_in("1801011111111", &zone), Ok(1_801_011_111_111));
        assert_eq!(parse_in("2026111111111", &zone), Ok(2_026_111_111_111));
    }

    #[test]
    fn an_age_counts_back_from_now() {
        for (text, age_ms) in [("90s", 90_000), ("10m", 600_000), ("1h30m", 5_400_000), ("2d", 172_800_000)] {
            let (before, parsed, after) =
                (Clock::system().now_ms(), parse(text).unwrap(), Clock::system().now_ms());
            assert!((before..=after).contains(&(parsed + age_ms)), "{text}");
        }
        assert!(["1mo", "10:30:00", "-10m"].iter().all(|text| parse(text).is_err()));
    }

    #[test]
    fn other_units_and_incomplete_dates_are_rejected() {
        let texts = " x 60 -3600 1798476289 20261228 202612281705 20261328170501 20261228170501000 1798476289000000 \
                     1798476289000000000 2026-01-01 2026-01-01T00:00:00 26-01-01#00:00:00:000 2026-02-30#00:00:00:000 \
                     2026-01-01#00:00:00 2026-01-01#00:00:00:1000 2026-01-01#24:00:00:000 2026年1月1日";
        for text in texts.split(' ') {
            assert!(parse(text).is_err_and(|error| error.contains(FORMATS)), "{text}");
        }
    }

    #[test]
    fn only_a_search_may_end_in_the_future() {
        for text in [
            "2262-12-28#16:44:49:000",
            "9999-12-31#23:59:59:999",
            "99991231235959",
            "9999999999999",
            "99999999999999",
            "9223372036854775807",
        ] {
            assert!(parse(text).is_ok() && parse_past(text).unwrap_err().contains("future"), "{text}");
        }
        assert_eq!(["-1", "0", " 1 "].map(parse_past), [Ok(-1), Ok(0), Ok(1)]);
        assert!(parse_past("NOW").is_ok_and(|ms| PLAUSIBLE_MS.contains(&ms)));
    }
}
