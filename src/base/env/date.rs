//! Conversions between dates and day numbers.

use jiff::SignedDuration;
use jiff::civil::Date;

const EPOCH: Date = Date::constant(1970, 1, 1);
/// The calendar repeats after 400 years, which extends it beyond jiff's year 9999.
const CYCLE_YEARS: i64 = 400;
const CYCLE_DAYS: i64 = 146_097;

/// Returns year, month and day of a day counted from 1970-01-01, in the Gregorian calendar.
pub fn civil(day: i64) -> (i64, i64, i64) {
    let date = EPOCH.saturating_add(SignedDuration::from_hours(day.rem_euclid(CYCLE_DAYS) * 24));
    (
        day.div_euclid(CYCLE_DAYS) * CYCLE_YEARS + i64::from(date.year()),
        date.month().into(),
        date.day().into(),
    )
}

/// Returns the day of a date, counted from 1970-01-01, in the Gregorian calendar.
pub fn days_since_1970(year: i64, month: i64, day: i64) -> i64 {
    let years = year - 1970 + (month - 1).div_euclid(12);
    let first =
        Date::constant(1970 + years.rem_euclid(CYCLE_YEARS) as i16, (month - 1).rem_euclid(12) as i8 + 1, 1);
    years.div_euclid(CYCLE_YEARS) * CYCLE_DAYS + first.duration_since(EPOCH).as_hours() / 24 + day - 1
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn days_and_dates_agree() {
        for (day, date) in [
            (0, (1970, 1, 1)),
            (11_016, (2000, 2, 29)),
            (-1, (1969, 12, 31)),
            (20_778, (2026, 11, 21)),
            (2_932_897, (10_000, 1, 1)),
        ] {
            assert_eq!(civil(day), date);
            assert_eq!(days_since_1970(date.0, date.1, date.2), day);
        }
    }
}
