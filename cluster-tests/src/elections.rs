//! Election timers for test nodes.

use crate::scale::is_timed;

/// The environment for nodes that never start an election by themselves, however loaded the machine is.
///
/// Leadership still moves when a test transfers it or stops the leader with SIGTERM. A timed run has a machine to
/// itself and keeps the production timeouts, to show that they cause no unwanted election.
#[must_use]
pub fn without_elections() -> Vec<(String, String)> {
    timers("20000", "21000")
}

/// The environment for nodes that notice a failed leader within seconds, but do not treat a CPU-starved leader as
/// failed.
///
/// With the production timeouts, CPU-starved debug builds can replace their leader faster than they commit a write. A
/// timed run keeps the production timeouts.
#[must_use]
pub fn slow_elections() -> Vec<(String, String)> {
    timers("1500", "2000")
}

fn timers(election_min_ms: &str, election_max_ms: &str) -> Vec<(String, String)> {
    let timers = [
        ("HOLDFAST_HEARTBEAT_MS", "200"),
        ("HOLDFAST_ELECTION_MIN_MS", election_min_ms),
        ("HOLDFAST_ELECTION_MAX_MS", election_max_ms),
    ];
    let timers = timers.into_iter().filter(|_| !is_timed());
    timers.map(|(name, value)| (name.to_owned(), value.to_owned())).collect()
}

/// Converts timer variables into flags of `holdfast serve`. Flags override variables.
#[must_use]
pub fn as_flags(timers: Vec<(String, String)>) -> Vec<String> {
    let flag = |name: &str| name.trim_start_matches("HOLDFAST_").to_lowercase().replace('_', "-");
    timers.into_iter().map(|(name, value)| format!("--{}={value}", flag(&name))).collect()
}
