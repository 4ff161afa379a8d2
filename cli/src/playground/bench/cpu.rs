//! CPU time of processes, as reported by the kernel.

use std::time::Duration;

use crate::system::Stat;

/// The unit of the CPU times in `/proc/PID/stat`. It is the same for any kernel timer frequency (USER_HZ, times(2)).
const TICK: Duration = Duration::from_millis(10);

/// Total user and system time of all threads of a process, with 10 ms resolution. `None` if the process has exited.
pub(super) fn used(pid: u32) -> Option<Duration> {
    total(&Stat::read(pid)?)
}

/// Adds up user and system CPU time, which are fields 14 and 15 of `/proc/PID/stat`.
fn total(stat: &Stat) -> Option<Duration> {
    Some(TICK * stat.field::<u32>(14)?.checked_add(stat.field(15)?)?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn user_and_system_time_are_added() {
        let numbers: Vec<String> = (4..=52).map(|n| n.to_string()).collect();
        let stat = format!("12 (a) b (c) S {}", numbers.join(" "));
        assert_eq!(total(&Stat::parse(stat.as_bytes()).unwrap()), Some(TICK * (14 + 15)));
        assert!(used(std::process::id()).is_some());
        assert_eq!(used(u32::MAX), None);
    }
}
