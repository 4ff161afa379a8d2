//! Election timers for test nodes.

use std::time::Duration;

use crate::scale::{is_timed, millis, slowed};

/// Returns environment variables with election timeouts so long that even a loaded machine triggers no election.
///
/// The leader still changes when a test transfers leadership or stops the leader with SIGTERM. When the tests check
/// timing, they run on a dedicated machine and keep the production timeouts. This shows that those timeouts cause no
/// unwanted election.
#[must_use]
pub fn without_elections() -> Vec<(String, String)> {
    timers(millis(20_000), millis(21_000))
}

/// Returns environment variables with election timeouts that detect a failed leader within seconds, but tolerate a
/// CPU-starved leader.
///
/// With the production timeouts, CPU-starved debug builds can replace their leader faster than they commit a write.
/// Test runs that check timing keep the production timeouts.
#[must_use]
pub fn slow_elections() -> Vec<(String, String)> {
    timers(slowed(millis(1500)), slowed(millis(2000)))
}

fn timers(election_min: Duration, election_max: Duration) -> Vec<(String, String)> {
    let timers = [
        ("HOLDFAST_HEARTBEAT_MS", millis(200)),
        ("HOLDFAST_ELECTION_MIN_MS", election_min),
        ("HOLDFAST_ELECTION_MAX_MS", election_max),
    ];
    let timers = timers.into_iter().filter(|_| !is_timed());
    timers.map(|(name, time)| (name.to_owned(), time.as_millis().to_string())).collect()
}

/// Converts environment variables for timers into `holdfast serve` flags, which override the node's environment.
#[must_use]
pub fn as_flags(timers: Vec<(String, String)>) -> Vec<String> {
    let flag = |name: &str| name.trim_start_matches("HOLDFAST_").to_lowercase().replace('_', "-");
    timers.into_iter().map(|(name, value)| format!("--{}={value}", flag(&name))).collect()
}
