//! Finds out whether the user's command can be started, without starting it.

use std::ffi::{OsStr, OsString};
use std::path::Path;
use std::{env, io};

use rustix::fs::{Access, access};
use rustix::io::Errno;

use crate::output::{Code, Failure, Outcome};

/// Where glibc looks if `PATH` is not set; see exec(3).
const PATH_DEFAULT: &str = "/bin:/usr/bin";

/// Fails unless execvp(3) would find an executable file of this name.
pub(crate) fn check(name: &OsStr) -> Outcome<()> {
    if name.as_encoded_bytes().contains(&b'/') {
        return check_file(Path::new(name)).map_err(|error| cannot_run(name, &error));
    }
    let mut cause = Errno::NOENT.into();
    for directory in env::split_paths(&search_path()) {
        match check_file(&directory.join(name)) {
            Ok(()) => return Ok(()),
            Err(error) if error.kind() == io::ErrorKind::PermissionDenied => cause = error,
            Err(_) => {}
        }
    }
    Err(cannot_run(name, &cause))
}

/// Returns `PATH` with this program's directory at the end, if a command would not find `holdfast` otherwise.
pub(crate) fn path_with_holdfast() -> Option<OsString> {
    check("holdfast".as_ref()).err()?;
    let own = env::current_exe().ok()?.parent()?.to_owned();
    env::join_paths(env::split_paths(&search_path()).chain([own])).ok()
}

/// The error for a command that cannot be started.
pub(super) fn cannot_run(name: &OsStr, error: &io::Error) -> Failure {
    Failure::new(Code::CommandFailed, format!("cannot run {}", name.display()))
        .cause(error.to_string())
        .help("write the program and its arguments behind --; for a shell line, use sh -c '…'")
}

fn search_path() -> OsString {
    env::var_os("PATH").unwrap_or_else(|| PATH_DEFAULT.into())
}

fn check_file(path: &Path) -> io::Result<()> {
    if !path.metadata()?.is_file() {
        return Err(Errno::ACCESS.into());
    }
    Ok(access(path, Access::EXEC_OK)?)
}
