//! Times as operators read them: in the machine's time zone.

use quorate_base::env::{Zone, civil};

pub(super) use crate::ops::time::{describe, parse as parse_option, parse_past};

/// Returns `2026-01-31 23:59:59,999`, in local time.
pub(super) fn timestamp(ms: i64) -> String {
    let local = Zone::of_machine().local_ms(ms);
    format!("{},{:03}", date_time(local), local.rem_euclid(1000))
}

/// Returns `2026-01-31 23:59:59`, in local time.
pub(super) fn timestamp_s(ms: i64) -> String {
    date_time(Zone::of_machine().local_ms(ms))
}

fn date_time(ms: i64) -> String {
    let s = ms.div_euclid(1000);
    let (year, month, day) = civil(s.div_euclid(86_400));
    let second = s.rem_euclid(86_400);
    format!("{year:04}-{month:02}-{day:02} {:02}:{:02}:{:02}", second / 3600, second / 60 % 60, second % 60)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn dates_are_printed() {
        assert_eq!(date_time(1_795_240_485_123), "2026-11-21 05:54:45");
    }

    #[test]
    fn times_are_read_back() {
        let ms = 1_795_240_485_123;
        let text = timestamp(ms).replace(' ', "#").replace(',', ":");
        assert_eq!(parse_option(&text), Ok(ms));
    }
}
