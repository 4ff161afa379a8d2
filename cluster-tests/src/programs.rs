//! Locates the programs that tests start.

use std::path::PathBuf;

use anyhow::{Context as _, bail};

use crate::skip::skip;

/// Returns the path of the `holdfast` binary under test.
///
/// # Errors
/// If the program has not been built.
pub fn holdfast() -> anyhow::Result<PathBuf> {
    if let Some(path) = std::env::var_os("HOLDFAST_BIN") {
        let path = PathBuf::from(path);
        if !path.is_file() {
            bail!("HOLDFAST_BIN names {}, which is not a file", path.display());
        }
        return Ok(path);
    }
    beside_the_tests("holdfast")
}

/// Returns the path of the `holdfast` binary that `scripts/releases` provides for the release at `commit`. If the
/// binary is missing, this function [`skip`]s the test and returns `None`.
pub fn released(commit: &str) -> anyhow::Result<Option<PathBuf>> {
    let own = std::env::current_exe()?;
    // The test executable is TARGET/PROFILE/deps/NAME.
    let target = own.ancestors().nth(3).context("the tests are not in a target directory")?;
    let path = target.join("releases").join(commit).join("holdfast");
    if path.is_file() {
        return Ok(Some(path));
    }
    skip(&format!("the release {commit} is missing; scripts/releases --build makes it"))
        .map(|()| None)
}

/// Returns the path of `holdfast-stand-in`, the test program that plays a master.
///
/// # Errors
/// If the program has not been built.
pub fn stand_in() -> anyhow::Result<PathBuf> {
    beside_the_tests("holdfast-stand-in")
}

/// Returns the path of `holdfast-creator`, a test program that obtains the right to create a value, and creates it.
///
/// # Errors
/// If the program has not been built.
pub fn creator() -> anyhow::Result<PathBuf> {
    beside_the_tests("holdfast-creator")
}

/// Returns the path of `holdfast-saver`, the test program that saves trees of stored objects.
///
/// # Errors
/// If the program has not been built.
pub fn saver() -> anyhow::Result<PathBuf> {
    beside_the_tests("holdfast-saver")
}

/// Finds a program built by cargo. Test executables are in the subdirectory `deps`, so the parent is searched too.
fn beside_the_tests(name: &str) -> anyhow::Result<PathBuf> {
    let own = std::env::current_exe().context("find our own program")?;
    let dirs = own.ancestors().skip(1).take(2);
    let found = dirs.map(|dir| dir.join(name)).find(|path| path.is_file());
    found.with_context(|| {
        format!("there is no {name} near {}; build it: cargo build", own.display())
    })
}
