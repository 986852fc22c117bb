//! Times as operators read them: in the machine's time zone.

use quorate_base::env::{Zone, civil, days_since_1970};

/// Returns `2026-01-31 23:59:59,999`, in local time.
pub(super) fn timestamp(ms: i64) -> String {
    let local = Zone::of_machine().local_ms(ms);
    format!("{},{:03}", date_time(local), local.rem_euclid(1000))
}

/// Returns `2026-01-31 23:59:59`, in local time.
pub(super) fn timestamp_s(ms: i64) -> String {
    date_time(Zone::of_machine().local_ms(ms))
}

/// Reads milliseconds since 1970 or `2026-01-31#23:59:59:999` in local time.
pub(super) fn parse(text: &str) -> Option<i64> {
    if let Ok(ms) = text.parse() {
        return Some(ms);
    }
    let (date, time) = text.split_once('#')?;
    let mut date = date.splitn(3, '-').map(str::parse::<i64>);
    let (year, month, day) = (date.next()?.ok()?, date.next()?.ok()?, date.next()?.ok()?);
    let mut time = time.splitn(4, ':').map(str::parse::<i64>);
    let (hour, minute, second, ms) =
        (time.next()?.ok()?, time.next()?.ok()?, time.next()?.ok()?, time.next()?.ok()?);
    let in_range = (1..=12).contains(&month) && (1..=31).contains(&day) && (0..=9999).contains(&year);
    let in_day = (0..24).contains(&hour) && (0..60).contains(&minute) && (0..61).contains(&second);
    if !in_range || !in_day || !(0..1000).contains(&ms) {
        return None;
    }
    let days = days_since_1970(year, month, day);
    if civil(days) != (year, month, day) {
        return None;
    }
    let local_s = days * 86_400 + hour * 3600 + minute * 60 + second;
    // The offset at the local time, corrected once, is exact but for the hour that a switch repeats.
    let zone = Zone::of_machine();
    let guess = local_s - zone.offset_s(local_s);
    Some((local_s - zone.offset_s(guess)) * 1000 + ms)
}

/// Parses the value of a command-line option.
pub(super) fn parse_option(text: &str) -> Result<i64, String> {
    parse(text.trim()).ok_or_else(|| "expected Unix milliseconds or yyyy-MM-dd#HH:mm:ss:SSS".into())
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
        assert_eq!(parse(&text), Some(ms));
        assert_eq!(parse("17"), Some(17));
        for wrong in [
            "",
            "x",
            "2026-01-01",
            "2026-13-01#00:00:00:000",
            "2026-02-30#00:00:00:000",
            "2026-01-01#00:00:00",
        ] {
            assert_eq!(parse(wrong), None, "{wrong}");
        }
    }
}
