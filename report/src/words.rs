//! Human-readable durations, sizes and counts, shared by the command line, the HTTP API and the status page.

use std::time::Duration;

/// A sentence of the form `label: detail` without its label, for use inside another sentence.
pub fn detail(sentence: &str) -> &str {
    sentence.split_once(": ").map_or(sentence, |(_, detail)| detail)
}

/// The units of a duration and their lengths in milliseconds, longest first.
const DURATION_UNITS: [(&str, u64); 5] =
    [("d", 86_400_000), ("h", 3_600_000), ("m", 60_000), ("s", 1_000), ("ms", 1)];

/// The display name of a node id.
pub fn node_name(id: u64) -> String {
    format!("n{id}")
}

/// Parses one or more numbers, each with a unit: `500ms`, `0.5s`, `1h30m`, `30d`. Rounds up to milliseconds, so that
/// only zero is zero. A bare number is refused, because it could mean seconds or milliseconds.
pub fn parse_duration(mut text: &str) -> Option<Duration> {
    let is_of_number = |c: char| c.is_ascii_digit() || c == '.';
    // One pass over the units, so each must be shorter than the one before.
    let (mut units, mut sum) = (DURATION_UNITS.into_iter(), 0_u128);
    loop {
        let (number, rest) = text.split_at(text.find(|c| !is_of_number(c))?);
        let (unit, rest) = rest.split_at(rest.find(is_of_number).unwrap_or(rest.len()));
        let (_, unit_ms) = units.find(|(name, _)| *name == unit)?;
        let (whole, fraction) = number.split_once('.').unwrap_or((number, ""));
        let digits: u128 = format!("{whole}{fraction}").parse().ok()?;
        let divisor = 10_u128.checked_pow(fraction.len().try_into().ok()?)?;
        sum = sum.checked_add(digits.checked_mul(unit_ms.into())?.div_ceil(divisor))?;
        if rest.is_empty() {
            return sum.try_into().ok().map(Duration::from_millis);
        }
        text = rest;
    }
}

/// Writes milliseconds as [`parse_duration`] reads them, in the longest unit that gives a whole number. One day is `24h`.
pub fn spell_millis(millis: u64) -> String {
    let fits = |&(unit, ms): &(&str, u64)| {
        millis.is_multiple_of(ms) && millis / ms > u64::from(unit == "d")
    };
    let (unit, ms) = DURATION_UNITS.into_iter().find(fits).unwrap_or(("s", 1000));
    format!("{}{unit}", millis / ms)
}

/// A human-readable duration with about two significant digits.
pub fn human(duration: Duration) -> String {
    let ms = duration.as_millis();
    match ms {
        0..9_950 => {
            let tenths = (ms + 50) / 100;
            format!("{}.{} s", tenths / 10, tenths % 10)
        }
        9_950..120_000 => format!("{} s", (ms + 500) / 1_000),
        120_000..7_200_000 => format!("{} min", ms / 60_000),
        _ => format!("{} h", ms / 3_600_000),
    }
}

/// Formats the age of `unix_ms`, as in "12 s ago". Both arguments count from 1970. A future time is treated as now.
pub fn ago(unix_ms: u64, now: Duration) -> String {
    format!("{} ago", human(now.saturating_sub(Duration::from_millis(unix_ms))))
}

/// Formats a round-trip or sync time, which may be below a millisecond: `0.3 ms`, `160 ms`.
pub fn fine(duration: Duration) -> String {
    match fine_millis(duration) {
        ms if ms < 9.95 => format!("{ms:.1} ms"),
        ms => format!("{ms:.0} ms"),
    }
}

/// A duration in milliseconds for JSON, with microsecond precision.
pub fn fine_millis(duration: Duration) -> f64 {
    duration.as_micros() as f64 / 1000.0
}

/// A measured duration in whole milliseconds, for JSON.
pub fn millis(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}

/// A number of bytes: `512 B`, `1.50 MiB`.
pub fn size(bytes: u64) -> String {
    const UNITS: [&str; 7] = ["B", "KiB", "MiB", "GiB", "TiB", "PiB", "EiB"];
    match bytes.checked_ilog(1024).unwrap_or(0) {
        0 => format!("{bytes} B"),
        power => {
            format!("{:.2} {}", bytes as f64 / 1024_u64.pow(power) as f64, UNITS[power as usize])
        }
    }
}

/// A member's role: `leader`, `follower` or `learner`.
pub const fn role(is_leader: bool, is_voter: bool) -> &'static str {
    match (is_leader, is_voter) {
        (true, _) => "leader",
        (false, true) => "follower",
        (false, false) => "learner",
    }
}

/// Text such as "One node can fail." If `more` is " more", the text is "One more node can fail."
pub fn can_fail(count: usize, more: &str) -> String {
    let number = match count {
        0 => return "No spare: one failure can stop writes.".to_owned(),
        1 => "One".to_owned(),
        2 => "Two".to_owned(),
        3 => "Three".to_owned(),
        4 => "Four".to_owned(),
        _ => count.to_string(),
    };
    let nodes = if count > 1 { "nodes" } else { "node" };
    format!("{number}{more} {nodes} can fail.")
}

/// A count with its noun: "1 node", "3 nodes".
pub fn counted(count: usize, noun: &str) -> String {
    if count == 1 { format!("1 {noun}") } else { format!("{count} {noun}s") }
}

/// Joins names as "n2", "n2 or n3" or "n2, n3 or n4".
pub fn listed(names: &[String], last: &str) -> String {
    match names {
        [] => String::new(),
        [one] => one.clone(),
        [first @ .., end] => format!("{} {last} {end}", first.join(", ")),
    }
}

/// Names each link of a leader that has an error, and that error.
pub fn failing_links(leader: u64, followers: &[holdfast_proto::v1::Follower]) -> String {
    let failing = followers.iter().filter(|follower| !follower.error.is_empty());
    failing.map(|it| link_error(leader, it.node_id, &it.error)).collect::<Vec<_>>().join("; ")
}

/// Names a link and its error.
pub fn link_error(from: u64, to: u64, error: &str) -> String {
    format!("{} to {}: {error}", node_name(from), node_name(to))
}

/// A key that sorts the numbers within names by their value, so that m2 comes before m10.
pub fn in_natural_order(name: &str) -> Vec<(usize, Vec<u8>)> {
    let runs = name.as_bytes().chunk_by(|one, next| one.is_ascii_digit() == next.is_ascii_digit());
    let digits = |run: &[u8]| if run[0].is_ascii_digit() { run.len() } else { usize::MAX };
    runs.map(|run| (digits(run), run.to_vec())).collect()
}

#[cfg(test)]
mod tests {
    //! Tests the formatting of numbers.
    use super::*;

    #[test]
    fn durations_need_a_unit() {
        for (text, ms) in [
            ("500ms", 500),
            ("10s", 10_000),
            ("2m", 120_000),
            ("30d", 2_592_000_000),
            ("1d12h", 129_600_000),
            ("1h0m0s", 3_600_000),
            ("1h30m1.5s", 5_401_500),
            ("0.0001s", 1),
            ("18446744073709551615ms", u64::MAX),
        ] {
            assert_eq!(parse_duration(text), Some(Duration::from_millis(ms)), "{text}");
        }
        let malformed = ["10", "s", "", "-1s", "1.5.0s", ".s", "1h30", "1s1h", "1s1s", "10 s"];
        for wrong in malformed.into_iter().chain(["18446744073709551616ms", "99999999999999999h"]) {
            assert_eq!(parse_duration(wrong), None, "{wrong}");
        }
        assert_eq!([0, 500, 60_000, 86_400_000].map(spell_millis), ["0s", "500ms", "1m", "24h"]);
        assert_eq!(spell_millis(2 * 86_400_000), "2d");
    }

    #[test]
    fn durations_read_well() {
        let read = |ms| human(Duration::from_millis(ms));
        assert_eq!(read(0), "0.0 s");
        assert_eq!(read(1_340), "1.3 s");
        assert_eq!(read(6_800), "6.8 s");
        assert_eq!(read(9_949), "9.9 s");
        assert_eq!(read(9_950), "10 s");
        assert_eq!(read(31_499), "31 s");
        assert_eq!(read(720_000), "12 min");
        assert_eq!(read(10_800_000), "3 h");
    }

    #[test]
    fn sizes_have_binary_units() {
        let sizes = [1023, 1024, 3 << 19, 2 << 30, u64::MAX].map(size);
        assert_eq!(sizes, ["1023 B", "1.00 KiB", "1.50 MiB", "2.00 GiB", "16.00 EiB"]);
    }

    #[test]
    fn sentences() {
        assert_eq!(can_fail(0, ""), "No spare: one failure can stop writes.");
        assert_eq!(can_fail(1, ""), "One node can fail.");
        assert_eq!(can_fail(1, " more"), "One more node can fail.");
        assert_eq!(can_fail(2, " more"), "Two more nodes can fail.");
        let names = |n: usize| (1..=n).map(|i| format!("n{i}")).collect::<Vec<_>>();
        assert_eq!(listed(&names(1), "or"), "n1");
        assert_eq!(listed(&names(3), "or"), "n1, n2 or n3");
        assert_eq!(counted(1, "node"), "1 node");
    }
}
