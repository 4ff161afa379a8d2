//! Explains a missing permission. It gives numbers, because a container and its host do not share user names.

use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

use rustix::process::{getegid, geteuid};

/// The text of an error about `path`. For a missing permission, it adds this process's user, and the owner of the path
/// or of the nearest directory above it that can be seen.
pub fn with_ownership(path: &Path, error: &io::Error) -> String {
    let path = std::path::absolute(path).unwrap_or_default();
    let nearest = path.ancestors().find_map(|path| Some((path, path.metadata().ok()?)));
    match nearest.filter(|_| error.kind() == io::ErrorKind::PermissionDenied) {
        None => error.to_string(),
        Some((path, found)) => format!(
            "{error}; this process runs as user {}:{}, and {} belongs to {}:{} with mode {:o}",
            geteuid().as_raw(),
            getegid().as_raw(),
            path.display(),
            found.uid(),
            found.gid(),
            found.mode() & 0o777
        ),
    }
}
