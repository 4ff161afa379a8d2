//! Finds this program's executable, builds its async runtime, and raises its limit of open files.

use std::path::PathBuf;

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use tokio::runtime::{Builder, Runtime};

use crate::output::{Failure, Outcome};

pub(crate) fn binary() -> Outcome<PathBuf> {
    std::env::current_exe()
        .map_err(|error| Failure::bug(format!("cannot find our own binary: {error}")))
}

pub(crate) fn runtime(builder: &mut Builder) -> Outcome<Runtime> {
    let runtime = builder.enable_all().build();
    runtime.map_err(|error| Failure::bug(format!("cannot start the runtime: {error}")))
}

/// Raises the soft limit of open files to the hard limit, because each connection needs a descriptor. Returns the
/// resulting limit (`None` if unlimited). The usual soft limit is low only to protect programs that call `select`.
pub(crate) fn raise_descriptor_limit() -> Option<u64> {
    let Rlimit { current, maximum } = getrlimit(Resource::Nofile);
    setrlimit(Resource::Nofile, Rlimit { current: maximum, maximum }).map_or(current, |()| maximum)
}
