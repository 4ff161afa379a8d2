//! Runs a command under the right to create a value, and collects its output.
//!
//! Invariant: unless the command has produced a value, none of its processes outlives the right. With a value, nobody
//! else creates, so the leftovers run on.

use std::cell::Cell;
use std::io::{self, PipeReader};
use std::pin::pin;

use holdfast_client::{BootTime, Creator, Error};
use tokio::io::AsyncReadExt as _;
use tokio::net::unix::pipe::Receiver;

use super::job::{Grant, Job};
use super::processes::{self, Descendants};
use super::signals::Signals;
use crate::output::{Code, Exit, Outcome};

/// How the command has ended.
pub(crate) enum Creation {
    /// It has succeeded, and printed this. Output that reaches the limit is cut there, and ends the command.
    Printed(Vec<u8>),
    /// It has failed with this exit code.
    Failed(u8),
    /// The right to create was lost.
    Lost,
    /// A signal has asked this process to exit with this code.
    Interrupted(Exit),
}

struct Right<'a> {
    creator: &'a Creator,
    has_overflowed: &'a Cell<bool>,
}

/// Runs the job, and lets `judge` say whether it has produced a value.
pub(crate) async fn run<T, E>(
    job: &Job<'_>,
    creator: &Creator,
    bytes_max: u64,
    signals: &mut Signals,
    judge: impl FnOnce(Creation) -> Result<T, E>,
) -> Outcome<Result<T, E>> {
    let descendants =
        Descendants::adopt(processes::group_for_command()).map_err(processes::failure)?;
    let judged = collect(job, &descendants, creator, bytes_max, signals).await.map(judge);
    if !matches!(judged, Ok(Ok(_))) {
        let survivors = descendants.kill(job.rules).await.map_err(processes::failure)?;
        processes::check_survivors(&survivors)?;
    }
    judged
}

async fn collect(
    job: &Job<'_>,
    descendants: &Descendants,
    creator: &Creator,
    bytes_max: u64,
    signals: &mut Signals,
) -> Outcome<Creation> {
    let ((reader, writer), has_overflowed) =
        (io::pipe().map_err(processes::failure)?, &Cell::new(false));
    let (mut reading, mut printed) = (pin!(read(reader, bytes_max, has_overflowed)), None);
    let ended = {
        let right = Right { creator, has_overflowed };
        let mut running = pin!(job.run_among(descendants, right, Some(writer), signals));
        tokio::select! {
            ended = &mut running => ended,
            read = &mut reading => {
                printed = Some(read);
                running.await
            }
        }
    };
    // A command that obeys SIGTERM may exit with 0, and leave half of its output.
    if let Some(caught) = signals.stopped_by() {
        return Ok(Creation::Interrupted(caught.exit()));
    }
    match ended {
        Err(failure) if failure.code != Code::LeaseLost => return Err(failure),
        _ if has_overflowed.get() => {}
        Err(_) => return Ok(Creation::Lost),
        Ok(exit) if exit.number() != 0 => return Ok(Creation::Failed(exit.number())),
        Ok(_) => {}
    }
    let printed = match printed {
        Some(printed) => printed,
        // A process in the background may still be writing.
        None => tokio::select! {
            read = signals.unless(reading) => match read {
                Ok(printed) => printed,
                Err(caught) => return Ok(Creation::Interrupted(caught.exit())),
            },
            _ = creator.lost() => return Ok(Creation::Lost),
        },
    };
    printed.map(Creation::Printed).map_err(processes::failure)
}

async fn read(
    pipe: PipeReader,
    bytes_max: u64,
    has_overflowed: &Cell<bool>,
) -> io::Result<Vec<u8>> {
    let (mut limited, mut bytes) =
        (Receiver::from_owned_fd(pipe.into())?.take(bytes_max), Vec::new());
    limited.read_to_end(&mut bytes).await?;
    has_overflowed.set(limited.limit() == 0);
    Ok(bytes)
}

impl Grant for Right<'_> {
    fn lost_at(&self) -> BootTime {
        self.creator.lost_at()
    }

    fn is_live(&self) -> bool {
        self.creator.is_live() && !self.has_overflowed.get()
    }

    /// The write of the value ends the right, and so does an error of the callback.
    async fn release(self) -> Result<bool, Error> {
        Ok(true)
    }

    fn abandon(self) {}
}
