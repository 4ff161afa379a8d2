//! Chooses the workload sizes and time limits of tests from `HOLDFAST_SCALE`, and reports their measurements.
//!
//! | `HOLDFAST_SCALE` | counts | upper bounds on time |
//! |---|---|---|
//! | unset | small | only [`HANG`] |
//! | `timed` | small | as promised |
//! | `full` | as promised | as promised |
//!
//! In a *timed run*, `HOLDFAST_SCALE` is `timed` or `full`, and tests enforce the time limits that Holdfast promises.
//! Those limits assume an optimised build on an otherwise idle machine. Safety properties are checked in every run.

use std::fs::OpenOptions;
use std::io::Write as _;
use std::time::Duration;

/// The common timeout for detecting hangs. The timeout is far longer than even a loaded machine needs.
pub const HANG: Duration = Duration::from_secs(60);

/// An environment variable, as (name, value). It sets the default `--timeout` of commands to [`HANG`].
pub const PATIENCE: (&str, &str) = ("HOLDFAST_TIMEOUT", "60s");

/// Whether tests run their workloads at full size (`HOLDFAST_SCALE=full`).
#[must_use]
pub fn is_full() -> bool {
    wanted() == "full"
}

/// Whether tests enforce the time limits that Holdfast promises (`HOLDFAST_SCALE` is `timed` or `full`).
#[must_use]
pub fn is_timed() -> bool {
    !wanted().is_empty()
}

fn wanted() -> String {
    let scale = std::env::var("HOLDFAST_SCALE").unwrap_or_default();
    assert!(["", "timed", "full"].contains(&&*scale), "HOLDFAST_SCALE={scale}: use timed or full");
    scale
}

/// Returns the argument `full` if `HOLDFAST_SCALE=full`, and the argument `ci` otherwise.
pub fn scale<T>(full: T, ci: T) -> T {
    if is_full() { full } else { ci }
}

/// Returns the wall-time limit for a test step: `promised` in a timed run, and at least [`HANG`] otherwise.
#[must_use]
pub fn bound(promised: Duration) -> Duration {
    if is_timed() { promised } else { HANG.max(promised) }
}

/// Returns `timed` in a timed run, and `ci` otherwise. Use it for a load or rate on which a time limit depends.
pub fn timed<T>(timed: T, ci: T) -> T {
    if is_timed() { timed } else { ci }
}

/// Chooses a ttl, grace period or timeout that a test lets expire. Returns `promised` in a timed run. Otherwise returns
/// at least 4 s times `HOLDFAST_SLOWNESS`, so that a late renewal by a starved process causes no accidental expiry.
#[must_use]
pub fn lasting(promised: Duration) -> Duration {
    timed(promised, promised.max(slowed(Duration::from_secs(4))))
}

/// Multiplies a time that must outlast a stalled process by `HOLDFAST_SLOWNESS`, which `scripts/test` measures.
pub(crate) fn slowed(time: Duration) -> Duration {
    let Ok(factor) = std::env::var("HOLDFAST_SLOWNESS") else { return time };
    time.mul_f64(factor.parse().expect("HOLDFAST_SLOWNESS is a number, such as 1.5"))
}

/// Shorthand for milliseconds.
#[must_use]
pub const fn millis(millis: u64) -> Duration {
    Duration::from_millis(millis)
}

/// Prints a measurement, and appends `name<tab>value` to the file named by `HOLDFAST_FIGURES`, if set.
///
/// # Panics
/// If that file cannot be written.
pub fn report(name: &str, value: impl std::fmt::Display) {
    println!("figure: {name}: {value}");
    let Some(path) = std::env::var_os("HOLDFAST_FIGURES") else { return };
    let mut file = OpenOptions::new().create(true).append(true).open(&path).unwrap();
    // Use a single write, so that concurrent tests do not mix their lines.
    file.write_all(format!("{name}\t{value}\n").as_bytes()).unwrap();
}

/// A set of durations, summarised in one line.
#[derive(Debug, Clone, Default)]
pub struct Percentiles {
    sorted: Vec<Duration>,
}

impl Percentiles {
    /// Collects durations, given in any order.
    #[must_use]
    pub fn of(durations: impl IntoIterator<Item = Duration>) -> Percentiles {
        let mut sorted: Vec<Duration> = durations.into_iter().collect();
        sorted.sort_unstable();
        Percentiles { sorted }
    }

    /// Number of durations.
    #[must_use]
    pub fn count(&self) -> usize {
        self.sorted.len()
    }

    /// The median, or zero if empty.
    #[must_use]
    pub fn median(&self) -> Duration {
        self.sorted.get(self.sorted.len() / 2).copied().unwrap_or_default()
    }

    /// The 99th percentile, or zero if empty.
    #[must_use]
    pub fn p99(&self) -> Duration {
        self.sorted.get(self.sorted.len() * 99 / 100).copied().unwrap_or_default()
    }

    /// The longest duration, or zero if empty.
    #[must_use]
    pub fn worst(&self) -> Duration {
        self.sorted.last().copied().unwrap_or_default()
    }

    /// The shortest duration, or zero if empty.
    #[must_use]
    pub fn best(&self) -> Duration {
        self.sorted.first().copied().unwrap_or_default()
    }
}

impl std::fmt::Display for Percentiles {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let ms = |duration: Duration| duration.as_secs_f64() * 1000.0;
        write!(
            f,
            "median {:.1} ms, worst {:.1} ms, best {:.1} ms, n = {}",
            ms(self.median()),
            ms(self.worst()),
            ms(self.best()),
            self.count()
        )
    }
}
