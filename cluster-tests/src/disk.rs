//! Measures and copies data directories.

use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::process::Command;

use anyhow::ensure;

/// The disk usage of the files below a directory, in bytes. Files may be created or deleted during the scan.
///
/// # Errors
/// If the file system returns an error.
pub fn bytes_below(dir: &Path) -> io::Result<u64> {
    let mut bytes = 0;
    for entry in std::fs::read_dir(dir)? {
        let entry = entry?;
        let found = entry.metadata().and_then(|about| match about.is_dir() {
            true => bytes_below(&entry.path()),
            false => Ok(about.blocks() * 512),
        });
        match found {
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            found => bytes += found?,
        }
    }
    Ok(bytes)
}

/// Copies a directory with `cp -a`, as an operator would. The directory `to` may already exist.
pub fn copy_dir(from: &Path, to: &Path) -> anyhow::Result<()> {
    let copied = Command::new("cp").args(["-aT", "--sparse=always"]).args([from, to]).output()?;
    ensure!(copied.status.success(), "cp: {}", String::from_utf8_lossy(&copied.stderr));
    Ok(())
}
