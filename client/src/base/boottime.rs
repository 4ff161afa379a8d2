//! A clock that keeps running while the machine is suspended.
//!
//! Leases and sessions expire by the cluster's clock, which does not stop when a laptop lid closes.
//! `std::time::Instant` and tokio's timers use CLOCK_MONOTONIC, which on Linux stops during suspend
//! (`clock_gettime(2)`). This module uses CLOCK_BOOTTIME instead. The crate's timers are still tokio's, so a suspend
//! can delay them. Tasks therefore sleep in short steps, and compare [`BootTime::now`] with their deadline when they
//! wake.

use std::ops::Add;
use std::time::Duration;

use rustix::time::{ClockId, clock_gettime};

// Other systems fall back to CLOCK_MONOTONIC, which on macOS keeps running during sleep.
#[cfg(target_os = "linux")]
const CLOCK: ClockId = ClockId::Boottime;
#[cfg(not(target_os = "linux"))]
const CLOCK: ClockId = ClockId::Monotonic;

/// A moment on CLOCK_BOOTTIME: the time since the machine started, including suspends. The value is meaningless on
/// another machine or after a reboot.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct BootTime(Duration);

impl BootTime {
    /// The current time.
    #[must_use]
    pub fn now() -> BootTime {
        let now = clock_gettime(CLOCK);
        let seconds = u64::try_from(now.tv_sec).expect("time since boot is not negative");
        let nanos = u32::try_from(now.tv_nsec).expect("nanoseconds stay below a second");
        BootTime(Duration::new(seconds, nanos))
    }

    /// Time from `earlier` to this moment; zero if `earlier` is later.
    #[must_use]
    pub fn since(self, earlier: BootTime) -> Duration {
        self.0.saturating_sub(earlier.0)
    }

    /// Time between the machine's start and this moment.
    #[must_use]
    pub fn since_boot(self) -> Duration {
        self.0
    }
}

impl Add<Duration> for BootTime {
    type Output = BootTime;

    fn add(self, span: Duration) -> BootTime {
        BootTime(self.0.saturating_add(span))
    }
}
