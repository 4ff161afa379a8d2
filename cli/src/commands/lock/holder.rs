//! `holdfast lock NAME -- COMMAND`: holds the lock while a guard (`guard.rs`) runs the command.
//!
//! Invariant: the lock is released only after the command has ended, also if the guard was killed.

use std::io::{self, Write as _};
use std::os::fd::AsRawFd as _;
use std::pin::pin;
use std::time::Duration;

use holdfast_client::{Error, HeldLock, LockOptions, Locks, Slots};
use rustix::io::{FdFlags, fcntl_setfd};
use rustix::process::{Pid, Signal};
use tokio::sync::Notify;
use tokio::time::{Instant, sleep, sleep_until, timeout};

use super::guard::{Phase, TICK};
use super::processes::{self, Signals};
use crate::args::LockArgs;
use crate::codes::{Code, Exit};
use crate::connect::Connection;
use crate::endpoints;
use crate::errors::{Failure, Outcome};
use crate::output::Output;

/// After this time in the queue, a note says that the lock is waited for.
const QUIET_MAX: Duration = Duration::from_secs(2);
/// How long an interrupted waiter tries to leave the queue.
const LEAVE_MAX: Duration = Duration::from_secs(1);
/// The command gets a SIGTERM this part of the ttl before it is killed.
const NOTICE_PART: u32 = 5;

/// How the command ended.
enum Ended {
    /// By itself, or by a signal from elsewhere.
    With(u8),
    /// The lock was lost, or about to be.
    Lost,
    GuardKilled,
}

pub(super) async fn run(connection: &Connection, args: &LockArgs, output: Output) -> Outcome<Exit> {
    let name = args.name.as_deref().ok_or_else(|| Failure::bug("a lock without a name"))?;
    let slots = match args.slot_names.is_empty() {
        true => Slots::Count(args.slots),
        false => Slots::Named(args.slot_names.clone()),
    };
    let options = LockOptions { slots, ttl: args.ttl, ..LockOptions::default() };
    let mut signals = Signals::catch().map_err(processes::failure)?;
    let (locks, interrupted) = (connection.client.locks(), Notify::new());
    let until = args.wait.and_then(|wait| Instant::now().checked_add(wait));
    let mut holding =
        pin!(hold(&locks, name, &options, || wait(name, until, &interrupted, output)));
    let held = tokio::select! {
        biased;
        (signal, _) = signals.next() => {
            interrupted.notify_one();
            let leaving = async { holding.await.ok()??.release().await.ok() };
            // Otherwise the place in the queue goes when its ttl has passed.
            let _ = timeout(LEAVE_MAX, leaving).await;
            return Ok(Exit::OfCommand(processes::code_of_signal(signal.as_raw())));
        }
        held = &mut holding => connection.ok(held).await?.ok_or_else(|| taken(name))?,
    };
    let endpoints = endpoints::resolve(&args.call.cluster)?.join(",");
    let mut ended = run_command(&held, args, &endpoints, &mut signals).await;
    if !matches!(ended, Ok(Ended::With(_))) {
        processes::kill_descendants().await.map_err(processes::failure)?;
    }
    if held.is_live()
        && let Err(error) = held.release().await
    {
        match error.reason() {
            // Taken away since the last renewal.
            Some("LEASE_LOST") => ended = ended.and(Ok(Ended::Lost)),
            _ => output.note(&format!("lock {name} stays taken until its ttl has passed: {error}")),
        }
    }
    match ended.map_err(processes::failure)? {
        Ended::With(code) => Ok(Exit::OfCommand(code)),
        Ended::Lost => Err(Failure::new(Code::LeaseLost, format!("lock {name} was lost"))
            .cause("it was taken away, or its lease could not be renewed in time")
            .help("the command may be incomplete; check its work and holdfast status")),
        Ended::GuardKilled => {
            Err(Failure::new(Code::CommandFailed, "the guard of the command was killed")
                .help("the command was killed, too; run it again"))
        }
    }
}

/// Holds the lock with enough time left to start the command, unless `give_up` completes before.
async fn hold(
    locks: &Locks,
    name: &str,
    options: &LockOptions,
    give_up: impl AsyncFn(),
) -> Result<Option<HeldLock>, Error> {
    let notice = options.ttl / NOTICE_PART;
    while let Some(held) = locks.hold_unless(name, options, give_up()).await? {
        // After an outage the grant can arrive before the renewal that is overdue.
        while held.is_live() {
            if Phase::now(held.lease().lost_at().since_boot(), notice * 2) == Phase::Run {
                return Ok(Some(held));
            }
            sleep(TICK).await;
        }
    }
    Ok(None)
}

/// Waits until that time, if there is one, or until it is interrupted.
async fn wait(name: &str, until: Option<Instant>, interrupted: &Notify, output: Output) {
    let mut is_noted = false;
    loop {
        tokio::select! {
            () = interrupted.notified() => return,
            () = sleep_until(until.unwrap_or_else(Instant::now)), if until.is_some() => return,
            () = sleep(QUIET_MAX), if !is_noted => output.note(&format!("waiting for lock {name}")),
        }
        is_noted = true;
    }
}

fn taken(name: &str) -> Failure {
    Failure::new(Code::LockTaken, format!("lock {name} is held by others"))
        .help(format!("wait longer with --wait, or see its holders: holdfast lock show {name}"))
}

/// Runs the command under its guard, and keeps the guard informed until it has ended.
async fn run_command(
    held: &HeldLock,
    args: &LockArgs,
    endpoints: &str,
    signals: &mut Signals,
) -> io::Result<Ended> {
    let notice = args.ttl / NOTICE_PART;
    processes::adopt_orphans()?;
    let (news, mut guard_hears) = io::pipe()?;
    // The guard inherits this end, and no process the other one.
    fcntl_setfd(&news, FdFlags::empty())?;
    let mut until = held.lease().lost_at().since_boot();
    let grant = held.grant();
    let slot = args.slot_names.get(grant.slot as usize).cloned();
    let mut guard = tokio::process::Command::from(processes::this_program())
        .args(["__guard", "--until", &until.as_nanos().to_string()])
        .args(["--notice-ms", &notice.as_millis().to_string()])
        .args(["--group", &processes::group_for_command().to_string()])
        .args(["--news", &news.as_raw_fd().to_string(), "--"])
        .args(&args.command)
        // The fence is valid in this namespace of this cluster only.
        .env("HOLDFAST_ENDPOINTS", endpoints)
        .env("HOLDFAST_CREDENTIAL", crate::credential::chosen().map_or("".as_ref(), |it| it.path()))
        .env("HOLDFAST_NAMESPACE", crate::credential::namespace(&args.call.namespace))
        .env("HOLDFAST_LOCK", held.name())
        .env("HOLDFAST_FENCE", grant.token.to_string())
        .env("HOLDFAST_SLOT", slot.unwrap_or_else(|| grant.slot.to_string()))
        .process_group(0)
        .spawn()?;
    drop(news);
    // An error says that the guard has ended, which is seen next.
    let mut tell = |line: String| drop(guard_hears.write_all(line.as_bytes()));
    let mut is_ending = false;
    loop {
        let status = tokio::select! {
            status = guard.wait() => Some(status?),
            (signal, is_typed) = signals.next() => {
                // A terminal sends Ctrl-C to the command, too.
                let news = if is_typed { "typed" } else { "signal" };
                tell(format!("{news} {}\n", signal.as_raw()));
                None
            }
            () = sleep(TICK) => None,
        };
        // By what the guard knows.
        is_ending |= Phase::now(until, notice) != Phase::Run;
        if let Some(status) = status {
            return Ok(match status.code().and_then(|code| u8::try_from(code).ok()) {
                None => Ended::GuardKilled,
                Some(_) if is_ending || !held.is_live() => Ended::Lost,
                Some(code) => Ended::With(code),
            });
        }
        if is_ending && let Some(pid) = guard.id().and_then(|pid| Pid::from_raw(pid.cast_signed()))
        {
            // It may have been stopped.
            processes::send(pid, Signal::CONT);
        }
        // For a lost lock, the time of the loss. A late renewal does not save a command that is ending.
        let newest = held.lease().lost_at().since_boot();
        if newest < until || (newest > until && !is_ending) {
            until = newest;
            tell(format!("until {}\n", until.as_nanos()));
        }
    }
}
