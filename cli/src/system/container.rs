//! Running as the first process of a container.
//!
//! Process 1 gets only the signals that it catches, inherits all orphans, and takes every other process with it when it
//! ends (pid_namespaces(7)). So it runs the command as its child, which then behaves as it does anywhere else.

use std::os::unix::process::CommandExt as _;
use std::path::Path;
use std::process::Command;
use std::{env, io};

use rustix::process::{Pid, Signal, getpid, kill_process};
use signal_hook::iterator::SignalsInfo;
use signal_hook::iterator::exfiltrator::WithRawSiginfo;

use super::{children, environment};
use crate::output::{Code, Failure};

const PASSED_ON: [Signal; 4] = [Signal::TERM, Signal::INT, Signal::HUP, Signal::QUIT];

/// Whether this is process 1.
pub(crate) fn is_first() -> bool {
    getpid().is_init()
}

/// Whether the image or its engine has set the variable of systemd's container interface.
pub(crate) fn is_inside() -> bool {
    environment::text("container").is_some()
}

/// Runs `program` with this process's arguments, and reaps orphans. Passes on the signals that end a process, and
/// those in `others`. Returns the exit code.
pub(crate) fn supervise(program: &Path, others: &[Signal]) -> io::Result<u8> {
    let passed_on = || PASSED_ON.iter().chain(others).copied();
    let caught = passed_on().chain([Signal::CHILD]).map(Signal::as_raw);
    let mut signals = SignalsInfo::<WithRawSiginfo>::new(caught)?;
    let mut args = env::args_os();
    let child = Command::new(program).arg0(args.next().unwrap_or_default()).args(args).spawn()?;
    let (child, mut ended) = (Pid::from_child(&child), None);
    loop {
        for info in signals.wait() {
            let signal = passed_on().find(|signal| signal.as_raw() == info.si_signo);
            // A second SIGINT would cut a graceful stop short.
            if let Some(signal) = signal.filter(|signal| !children::is_typed(*signal, info.si_code))
            {
                kill_process(child, signal)?;
            }
        }
        children::reap(|pid, status| ended = ended.or((pid == child).then_some(status.code)))?;
        if let Some(code) = ended {
            return Ok(code);
        }
    }
}

/// The error for `holdfast up` as process 1.
pub(crate) fn no_local_cluster() -> Failure {
    let failure = Failure::new(Code::Usage, "holdfast up cannot be the command of a container");
    with_ways_in(failure.cause("it leaves its nodes in the background, and they would end with it"))
}

/// Adds the two ways to start the image to an error's help.
pub(crate) fn with_ways_in(failure: Failure) -> Failure {
    failure
        .and_help(concat!(
            "for one test node without credentials: docker run --rm -p 127.0.0.1:7480:7480 holdfast:",
            env!("CARGO_PKG_VERSION"),
            " serve --form --insecure-network --advertise-client 127.0.0.1:7480"
        ))
        .and_help("for a secured cluster, see docs/start/containers.md")
}
