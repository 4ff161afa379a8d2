//! Skips tests that cannot run on this machine.

use std::fs::OpenOptions;
use std::io::Write as _;
use std::process::Command;

use anyhow::{Context as _, ensure};

/// Ends a test that this machine cannot run: `return skip("a loop mount needs root")`.
///
/// Prints the test's name and the reason, and appends both to the file named by `HOLDFAST_SKIPS`.
///
/// # Errors
/// Fails if the environment has `CI=true`, because no test may be skipped in CI.
pub fn skip(why: &str) -> anyhow::Result<()> {
    let is_ci = std::env::var("CI").is_ok_and(|ci| ci == "true");
    ensure!(!is_ci, "{why}; under CI=true no test may be skipped");
    record(why)
}

/// Reports a skip like [`skip`], but also under `CI=true`.
pub(crate) fn record(why: &str) -> anyhow::Result<()> {
    let thread = std::thread::current();
    let test = std::env::var("NEXTEST_TEST_NAME");
    let test = test.as_deref().ok().or(thread.name()).unwrap_or("a test");
    let line = format!("{test}\t{}\n", why.replace('\n', " "));
    // `eprint!` would be captured by `cargo test`.
    write!(std::io::stderr(), "\nSKIPPED {line}")?;
    let Some(path) = std::env::var_os("HOLDFAST_SKIPS") else { return Ok(()) };
    let file = OpenOptions::new().create(true).append(true).open(&path);
    // Use a single write, so that concurrent tests do not mix their lines.
    file.and_then(|mut file| file.write_all(line.as_bytes()))
        .with_context(|| format!("append to {}", path.display()))
}

/// Whether `strace` is installed, and may trace.
#[must_use]
pub fn has_strace() -> bool {
    Command::new("strace").arg("true").output().is_ok_and(|ended| ended.status.success())
}
