//! Locates the programs that tests start.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::OnceLock;

use anyhow::{Context as _, anyhow, ensure};

use crate::skip::{record, skip};

/// Returns the path of the `holdfast` binary under test: the one that the environment names, or that of this source.
///
/// # Errors
/// If the named program is missing, or the build fails.
pub fn holdfast() -> anyhow::Result<PathBuf> {
    static BUILT: OnceLock<anyhow::Result<PathBuf>> = OnceLock::new();
    if let Some(named) = std::env::var_os("HOLDFAST_BINARY").filter(|named| !named.is_empty()) {
        let path = workspace().join(named);
        ensure!(path.is_file(), "HOLDFAST_BINARY names {}, which is not a file", path.display());
        return Ok(path);
    }
    BUILT.get_or_init(build).as_ref().cloned().map_err(|error| anyhow!("{error:#}"))
}

/// Has Cargo bring the program up to date. `cargo test` has done so already, unless it was given a package or a target.
fn build() -> anyhow::Result<PathBuf> {
    let dir = profile_dir()?;
    let (target, name) = dir.parent().zip(dir.file_name()).context("a profile's directory")?;
    let mut cargo = Command::new(env!("CARGO"));
    cargo.current_dir(workspace()).args(["build", "--package", "holdfast-cli", "--target-dir"]);
    cargo.arg(target).arg("--profile").arg(if name == "debug" { "dev".as_ref() } else { name });
    if !cfg!(feature = "jemalloc") {
        cargo.arg("--no-default-features");
    }
    // Cargo describes this package to its tests. Build scripts watch these variables, and would all run again.
    for (variable, _) in std::env::vars_os() {
        let text = variable.to_string_lossy();
        if text.starts_with("CARGO_PKG_") || text.starts_with("CARGO_MANIFEST_") {
            cargo.env_remove(&variable);
        }
    }
    let ended = cargo.output().context("run cargo")?;
    ensure!(ended.status.success(), "cargo build: {}", String::from_utf8_lossy(&ended.stderr));
    Ok(dir.join("holdfast"))
}

/// Returns `TARGET/PROFILE`, where Cargo puts programs. How deep a test lies below it depends on Cargo's version.
fn profile_dir() -> anyhow::Result<PathBuf> {
    let own = std::env::current_exe().context("find our own program")?;
    let dir = own.ancestors().find(|dir| dir.join(".cargo-lock").is_file());
    dir.map(Path::to_owned).context("the tests are not in a target directory")
}

fn workspace() -> &'static Path {
    Path::new(env!("CARGO_MANIFEST_DIR")).parent().expect("the crate is in the workspace")
}

/// The versions of all releases, oldest first.
pub fn releases() -> impl Iterator<Item = &'static str> {
    let lines = include_str!("../../.config/releases.txt").lines();
    lines.filter(|line| !line.starts_with('#')).filter_map(|line| line.split(' ').next())
}

/// The version of the last release. Tests run no older program.
#[must_use]
pub fn previous_release() -> &'static str {
    releases().last().expect("there is a release")
}

/// Returns the path of the `holdfast` binary that `scripts/dev/old-binaries` provides for the release `version`. If the
/// binary is missing, this function [`skip`]s the test and returns `None`. With
/// `HOLDFAST_RELEASES_OPTIONAL=true`, that skip is allowed in CI too.
pub fn released(version: &str) -> anyhow::Result<Option<PathBuf>> {
    let path = profile_dir()?.with_file_name("releases").join(version).join("holdfast");
    if path.is_file() {
        return Ok(Some(path));
    }
    let why =
        format!("the release {version} is missing; scripts/dev/old-binaries --build makes it");
    let is_optional = std::env::var("HOLDFAST_RELEASES_OPTIONAL").is_ok_and(|is| is == "true");
    let skipped = if is_optional { record(&why) } else { skip(&why) };
    skipped.map(|()| None)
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

/// Finds a program that Cargo has built with the tests.
fn beside_the_tests(name: &str) -> anyhow::Result<PathBuf> {
    let path = profile_dir()?.join(name);
    ensure!(path.is_file(), "there is no {}; build it: cargo build", path.display());
    Ok(path)
}
