//! `--check`: a shell line that tells whether a master's command still works.
//!
//! Each run has a guard of its own, whose grant is the run's time limit. So a check that hangs is killed with all its
//! processes, even if the holder has died, and the holder never blocks on it.

use std::ffi::OsString;
use std::fs::File;
use std::io;
use std::os::fd::AsFd as _;
use std::time::Duration;

use tokio::io::AsyncReadExt as _;
use tokio::net::unix::pipe;
use tokio::time::{Instant, sleep_until, timeout, timeout_at};

use super::ending::{KILL_BEFORE, Rules, now};
use super::guard::{GuardArgs, TICK};
use super::handle::{Guard, Variable};
use super::news::Report;
use crate::output::{Code, Failure};
use crate::words::human;

/// How often the check starts within its limit.
const RUNS_PER_LIMIT: u32 = 6;
/// A run is killed after the limit divided by this number, so one that hangs does not use the limit up.
const RUN_PART: u32 = 3;
/// How much of the end of a run's output is kept: a few lines of an error message.
const OUTPUT_BYTES_MAX: usize = 1024;

pub(crate) struct Check {
    pub(crate) line: OsString,
    /// The longest time from one pass to the next.
    pub(crate) limit: Duration,
    /// The longest time from the command's start to the first pass.
    pub(crate) start: Duration,
}

impl Check {
    /// Repeats the check. Returns only when it has not passed for too long, and says for how long.
    pub(super) async fn until_overdue(&self, env: &[Variable]) -> (Failure, Duration) {
        let (mut allowed, mut began) = (self.start, Instant::now());
        loop {
            let (mut fate, mut output) = ("has not ended".to_owned(), Vec::new());
            let until_pass = async {
                loop {
                    sleep_until(began + allowed.min(self.limit) / RUNS_PER_LIMIT).await;
                    began = Instant::now();
                    let mut newest = Vec::new();
                    fate = match self.run(env, &mut newest).await {
                        Ok(Some(0)) => return,
                        Ok(Some(code)) => format!("exited with {code}"),
                        Ok(None) => format!("was killed after {}", human(self.limit / RUN_PART)),
                        Err(error) => format!("could not run: {error}"),
                    };
                    output = newest;
                }
            };
            let passed = Instant::now();
            if timeout_at(passed + allowed, until_pass).await.is_err() {
                return (overdue(allowed, &fate, &output), passed.elapsed());
            }
            allowed = self.limit;
        }
    }

    /// Runs the check once, and returns its exit code, or `None` if it took too long.
    async fn run(&self, env: &[Variable], output: &mut Vec<u8>) -> io::Result<Option<u8>> {
        let args = GuardArgs {
            rules: Rules::Rejoin,
            until: now() + self.limit / RUN_PART + KILL_BEFORE,
            notice: Duration::ZERO,
            group: 0,
            command: vec!["/bin/sh".into(), "-c".into(), self.line.clone()],
        };
        let ((reader, writer), mut command) = (io::pipe()?, Guard::command(&args, env));
        command.stdout(writer.try_clone()?).stderr(writer);
        let mut guard = Guard::start(command, File::open("/dev/null")?.as_fd())?;
        let mut reader = pipe::Receiver::from_owned_fd(reader.into())?;
        tokio::select! {
            Err(error) = read_end(&mut reader, output) => return Err(error),
            ended = guard.process.wait() => ended?,
        };
        // A process that the guard may not kill can keep the pipe open.
        timeout(TICK, read_end(&mut reader, output)).await.unwrap_or(Ok(()))?;
        let Some(Report::Ended(summary)) = guard.socket.next().await else {
            return Err(io::Error::other("its guard failed"));
        };
        Ok(summary.code)
    }
}

/// Reads until the pipe is closed, and keeps only the last bytes.
async fn read_end(reader: &mut pipe::Receiver, kept: &mut Vec<u8>) -> io::Result<()> {
    kept.reserve(8 * OUTPUT_BYTES_MAX);
    while reader.read_buf(kept).await? > 0 {
        kept.drain(..kept.len().saturating_sub(OUTPUT_BYTES_MAX));
    }
    Ok(())
}

fn overdue(allowed: Duration, fate: &str, output: &[u8]) -> Failure {
    let what = format!("the check has not passed for {}", human(allowed));
    let failure = Failure::new(Code::CheckFailed, what)
        .cause(format!("the last check {fate}"))
        .help("the command was stopped; if it was only slow, raise --check-limit or --check-start");
    String::from_utf8_lossy(output).trim().lines().fold(failure, Failure::and_cause)
}
