//! Finds out whether the user's command can be started, without starting it.

use std::ffi::{OsStr, OsString};
use std::fs::{File, Metadata};
use std::io::Read as _;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::{env, io};

use rustix::fs::{Access, access};
use rustix::io::Errno;

use crate::output::{Code, Failure, Outcome, shell};

/// Where glibc looks if `PATH` is not set; see exec(3).
const PATH_DEFAULT: &str = "/bin:/usr/bin";
/// How much of a script's first line Linux reads; see execve(2).
const SHEBANG_BYTES_MAX: u64 = 256;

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
    let failure = Failure::new(Code::CommandFailed, format!("cannot run {}", name.display()));
    match places(name).iter().find_map(|path| defect(path)) {
        Some((cause, help)) => failure.cause(cause).help(help),
        None => failure
            .cause(error.to_string())
            .help("write the program and its arguments behind --; for a shell line, use sh -c '…'"),
    }
}

/// Why a file that exists cannot be started, and what to do about it.
fn defect(path: &Path) -> Option<(String, String)> {
    let (found, word) = (path.metadata().ok().filter(Metadata::is_file)?, shell::path(path));
    if found.mode() & 0o111 == 0 {
        return Some((format!("{word} is not executable"), format!("allow that: chmod +x {word}")));
    }
    let missing = missing_interpreter(path)?;
    Some(match missing.ends_with('\r') {
        true => (
            format!(
                "the first line of {word} ends with CRLF, so it names the interpreter {missing:?}"
            ),
            format!("convert its line ends: sed -i 's/\\r$//' {word}"),
        ),
        false => (
            format!(
                "the first line of {word} names the interpreter {missing:?}, which does not exist"
            ),
            "install it, or correct that line".to_owned(),
        ),
    })
}

/// The interpreter in a script's first line, if it does not exist. The kernel then says that the script does not exist.
fn missing_interpreter(script: &Path) -> Option<String> {
    let mut head = Vec::new();
    File::open(script).ok()?.take(SHEBANG_BYTES_MAX).read_to_end(&mut head).ok()?;
    let line = head.strip_prefix(b"#!")?.split(|byte| *byte == b'\n').next()?;
    let name = str::from_utf8(line).ok()?.split([' ', '\t']).find(|word| !word.is_empty())?;
    (!Path::new(name).exists()).then(|| name.to_owned())
}

/// The files that execvp(3) tries for this name.
fn places(name: &OsStr) -> Vec<PathBuf> {
    match name.as_encoded_bytes().contains(&b'/') {
        true => vec![name.into()],
        false => env::split_paths(&search_path()).map(|directory| directory.join(name)).collect(),
    }
}

fn search_path() -> OsString {
    env::var_os("PATH").unwrap_or_else(|| PATH_DEFAULT.into())
}

fn check_file(path: &Path) -> io::Result<()> {
    if !path.metadata()?.is_file() {
        return Err(Errno::ACCESS.into());
    }
    access(path, Access::EXEC_OK)?;
    // Any other interpreter may still be installed before a standby takes over.
    match missing_interpreter(path).is_some_and(|name| name.ends_with('\r')) {
        true => Err(Errno::NOENT.into()),
        false => Ok(()),
    }
}
