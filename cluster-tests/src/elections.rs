//! When the nodes of a test elect a leader.

use crate::scale::is_timed;

/// The environment of nodes that start no election by themselves, however loaded the machine is.
///
/// Leadership still moves when a test moves it or stops the leader with SIGTERM. A timed run has a machine to
/// itself, so it keeps the production timeouts, and shows that they cause no election either.
#[must_use]
pub fn without_elections() -> Vec<(String, String)> {
    let timers = [
        ("HOLDFAST_HEARTBEAT_MS", "200"),
        ("HOLDFAST_ELECTION_MIN_MS", "20000"),
        ("HOLDFAST_ELECTION_MAX_MS", "21000"),
    ];
    let timers = timers.into_iter().filter(|_| !is_timed());
    timers.map(|(name, value)| (name.to_owned(), value.to_owned())).collect()
}

/// The environment of nodes that notice a lost leader within seconds, and do not take a starved one for lost.
///
/// With the production timeouts, starved nodes that are not optimised can replace their leader faster than they
/// commit a write. A timed run keeps the production timeouts.
#[must_use]
pub fn slow_elections() -> Vec<(String, String)> {
    let timers = [
        ("HOLDFAST_HEARTBEAT_MS", "200"),
        ("HOLDFAST_ELECTION_MIN_MS", "1500"),
        ("HOLDFAST_ELECTION_MAX_MS", "2000"),
    ];
    let timers = timers.into_iter().filter(|_| !is_timed());
    timers.map(|(name, value)| (name.to_owned(), value.to_owned())).collect()
}

/// One of these environments as flags of `holdfast serve`, which override the variables.
#[must_use]
pub fn as_flags(timers: Vec<(String, String)>) -> Vec<String> {
    let flag = |name: &str| name.trim_start_matches("HOLDFAST_").to_lowercase().replace('_', "-");
    timers.into_iter().map(|(name, value)| format!("--{}={value}", flag(&name))).collect()
}
