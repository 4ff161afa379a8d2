//! What a parent needs to pass signals on to its children, and to learn how they ended.

use std::io;

use rustix::io::Errno;
use rustix::process::{Pid, Signal, WaitOptions, wait};

/// How a child has ended.
#[derive(Clone, Copy)]
pub(crate) struct Status {
    /// The exit code, as a shell reports it.
    pub(crate) code: u8,
    /// Whether a signal has ended the child. The code does not tell, because a program can exit with any.
    pub(crate) is_signal: bool,
}

/// Reaps exited children and reports how they ended. Returns whether any children still run.
pub(crate) fn reap(mut ended: impl FnMut(Pid, Status)) -> io::Result<bool> {
    loop {
        match wait(WaitOptions::NOHANG) {
            Ok(Some((pid, status))) => {
                let code = status.exit_status().and_then(|code| u8::try_from(code).ok());
                let code = code.or(status.terminating_signal().map(exit_code));
                ended(pid, Status { code: code.unwrap_or(1), is_signal: status.signaled() });
            }
            Ok(None) => return Ok(true),
            Err(Errno::CHILD) => return Ok(false),
            Err(errno) => return Err(errno.into()),
        }
    }
}

/// The exit code that a shell reports for a process killed by this signal.
pub(crate) fn exit_code(signal: i32) -> u8 {
    u8::try_from(128 + signal).unwrap_or(u8::MAX)
}

/// Whether a signal came from Ctrl-C, Ctrl-\ or a resize, which the terminal sends to the whole process group.
pub(crate) fn is_typed(signal: Signal, si_code: i32) -> bool {
    // `si_code` is positive only for signals from the kernel (sigaction(2)).
    si_code > 0 && [Signal::INT, Signal::QUIT, Signal::WINCH].contains(&signal)
}
