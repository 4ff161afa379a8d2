//! Parses and formats durations and times, and parses sizes.
//!
//! A duration is one or more numbers, each with a unit: `500ms`, `0.5s`, `1h30m`. A bare number is refused, because it could
//! mean seconds or milliseconds. Output looks like `0.8 s`, `31 s` or `12 min`.

use std::time::Duration;

use jiff::Timestamp;
use jiff::tz::TimeZone;

/// The units of a duration and their lengths in milliseconds, longest first.
const UNITS: [(&str, u128); 4] = [("h", 3_600_000), ("m", 60_000), ("s", 1_000), ("ms", 1)];

/// Parses a duration from the command line. Rounds up to milliseconds, so that only zero is zero.
pub(crate) fn parse_duration(text: &str) -> Result<Duration, String> {
    let wanted = "write a number and a unit: 500ms, 0.5s, 2m or 1h30m";
    milliseconds(text).map(Duration::from_millis).ok_or_else(|| wanted.to_owned())
}

fn milliseconds(mut text: &str) -> Option<u64> {
    let is_of_number = |c: char| c.is_ascii_digit() || c == '.';
    // One pass over the units, so each must be shorter than the one before.
    let (mut units, mut sum) = (UNITS.into_iter(), 0_u128);
    loop {
        let (number, rest) = text.split_at(text.find(|c| !is_of_number(c))?);
        let (unit, rest) = rest.split_at(rest.find(is_of_number).unwrap_or(rest.len()));
        let (_, unit_ms) = units.find(|(name, _)| *name == unit)?;
        let (whole, fraction) = number.split_once('.').unwrap_or((number, ""));
        let digits: u128 = format!("{whole}{fraction}").parse().ok()?;
        let divisor = 10_u128.checked_pow(fraction.len().try_into().ok()?)?;
        sum = sum.checked_add(digits.checked_mul(unit_ms)?.div_ceil(divisor))?;
        if rest.is_empty() {
            return sum.try_into().ok();
        }
        text = rest;
    }
}

/// Parses a size in bytes, with or without a unit: `1048576`, `8MiB`, `1.5 GiB`. Rounds down to whole bytes.
pub(crate) fn parse_size(text: &str) -> Result<u64, String> {
    let wanted = "write a number of bytes, or one with KiB, MiB, GiB or TiB, such as 512MiB";
    text.parse().ok().or_else(|| with_unit(text)).ok_or_else(|| wanted.to_owned())
}

fn with_unit(text: &str) -> Option<u64> {
    let (number, unit) = text.split_at(text.find(|c: char| !c.is_ascii_digit() && c != '.')?);
    let power = ["B", "KiB", "MiB", "GiB", "TiB"].iter().position(|it| *it == unit.trim_start())?;
    let (whole, fraction) = number.split_once('.').unwrap_or((number, ""));
    let digits: u128 = format!("{whole}{fraction}").parse().ok()?;
    let divisor = 10_u128.checked_pow(fraction.len().try_into().ok()?)?;
    (digits.checked_mul(1 << (10 * power))? / divisor).try_into().ok()
}

/// Formats a measured duration, to the millisecond.
pub(crate) fn measured(duration: Duration) -> String {
    format!("{} ms", duration.as_millis())
}

/// Formats a wall-clock time in the local time zone. Includes the date unless the date is today.
pub(crate) fn clock_time(unix_ms: u64) -> String {
    clock_time_at(unix_ms, Timestamp::now(), TimeZone::system())
}

fn clock_time_at(unix_ms: u64, now: Timestamp, zone: TimeZone) -> String {
    let then = i64::try_from(unix_ms).ok().and_then(|ms| Timestamp::from_millisecond(ms).ok());
    let Some(then) = then else { return format!("{unix_ms} ms") };
    let (then, now) = (then.to_zoned(zone.clone()), now.to_zoned(zone));
    let pattern = if then.date() == now.date() { "%H:%M:%S" } else { "%Y-%m-%d %H:%M:%S" };
    then.strftime(pattern).to_string()
}

#[cfg(test)]
mod tests {
    //! Tests of parsing durations and formatting times.
    use super::*;

    #[test]
    fn durations_need_a_unit() {
        assert_eq!(parse_duration("500ms"), Ok(Duration::from_millis(500)));
        assert_eq!(parse_duration("10s"), Ok(Duration::from_secs(10)));
        assert_eq!(parse_duration("2m"), Ok(Duration::from_secs(120)));
        assert_eq!(parse_duration("1h"), Ok(Duration::from_secs(3600)));
        assert_eq!(parse_duration("1h30m1.5s"), Ok(Duration::from_millis(5_401_500)));
        assert_eq!(parse_duration("0.0001s"), Ok(Duration::from_millis(1)));
        assert_eq!(milliseconds("18446744073709551615ms"), Some(u64::MAX));
        assert_eq!(milliseconds("18446744073709551616ms"), None);
        for wrong in [
            "10",
            "s",
            "",
            "-1s",
            "1.5.0s",
            ".s",
            "1h30",
            "1s1h",
            "1s1s",
            "10 s",
            "99999999999999999h",
        ] {
            assert!(parse_duration(wrong).is_err(), "{wrong}");
        }
    }

    #[test]
    fn sizes_take_the_units_of_our_tables() {
        for (text, bytes) in [
            ("0", 0),
            ("7 B", 7),
            ("8MiB", 8 << 20),
            ("1.50 GiB", 3 << 29),
            ("16777215TiB", 0xff_ffff << 40),
        ] {
            assert_eq!(parse_size(text), Ok(bytes), "{text}");
        }
        for wrong in ["", "MiB", "8M", "8MB", "-1", "1.5", "1.5.0GiB", "1GiB1", "16777216TiB"] {
            assert!(parse_size(wrong).is_err(), "{wrong}");
        }
    }

    #[test]
    fn times_of_other_days_carry_the_date() {
        let now = Timestamp::from_second(1_700_000_000).unwrap();
        let at = |ms| clock_time_at(ms, now, TimeZone::UTC);
        assert_eq!(at(1_700_000_000_000), "22:13:20");
        assert_eq!(at(1_699_900_000_000), "2023-11-13 18:26:40");
    }
}
