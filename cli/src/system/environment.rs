//! Environment variables.

use std::env;
use std::path::PathBuf;

/// Reads an environment variable; returns `None` if it is unset, empty or not UTF-8.
pub(crate) fn text(name: &str) -> Option<String> {
    env::var(name).ok().filter(|text| !text.is_empty())
}

/// Reads a path from an environment variable; returns `None` if it is unset or the path is relative.
pub(crate) fn absolute_path(name: &str) -> Option<PathBuf> {
    env::var_os(name).map(PathBuf::from).filter(|path| path.is_absolute())
}
