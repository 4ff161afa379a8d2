//! Environment variables.

use std::env;
use std::path::PathBuf;

/// The value of a variable; `None` if it is unset, empty or not UTF-8.
pub(crate) fn text(name: &str) -> Option<String> {
    env::var(name).ok().filter(|text| !text.is_empty())
}

/// The path in a variable; `None` unless it is absolute.
pub(crate) fn absolute_path(name: &str) -> Option<PathBuf> {
    env::var_os(name).map(PathBuf::from).filter(|path| path.is_absolute())
}
