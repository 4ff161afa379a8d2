//! Parses and formats durations and times.
//!
//! Input is a number and a unit: `500ms`, `10s`, `2m`, `1h`. A bare number is refused, because it could mean seconds or
//! milliseconds. Output looks like `0.8 s`, `31 s` or `12 min`.

use std::time::Duration;

use jiff::Timestamp;
use jiff::tz::TimeZone;

/// Parses a duration from the command line.
pub(crate) fn parse_duration(text: &str) -> Result<Duration, String> {
    let digits = text.find(|c: char| !c.is_ascii_digit()).unwrap_or(text.len());
    let (number, unit) = text.split_at(digits);
    let wanted = "write a number and a unit: 500ms, 10s, 2m or 1h";
    let number: u64 = number.parse().map_err(|_| wanted.to_owned())?;
    let factor_ms = match unit {
        "ms" => 1,
        "s" => 1_000,
        "m" => 60_000,
        "h" => 3_600_000,
        _ => return Err(wanted.to_owned()),
    };
    let ms = number.checked_mul(factor_ms).ok_or_else(|| wanted.to_owned())?;
    Ok(Duration::from_millis(ms))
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
        for wrong in ["10", "s", "", "-1s", "1.5s", "10 s", "99999999999999999h"] {
            assert!(parse_duration(wrong).is_err(), "{wrong}");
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
