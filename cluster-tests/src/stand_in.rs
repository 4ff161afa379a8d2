//! A master in a separate process, which tests can kill, freeze and partition.
//!
//! The program (`src/bin/stand_in.rs`) prints its events as JSON lines. Times are in microseconds on CLOCK_BOOTTIME,
//! which all processes of a machine share.

use std::process::Command;
use std::time::Duration;

use anyhow::{Context as _, bail};
use rustix::process::Signal;
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use crate::child::Child;
use crate::programs;

/// Options of a stand-in, the test process that plays a master.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct StandInOptions {
    /// The stand-in's master name.
    pub name: String,
    /// The client endpoints that the stand-in starts with.
    pub endpoints: Vec<String>,
    /// The ttl of the stand-in's lease.
    pub ttl: Duration,
    /// The grace period of the lease, or zero. A stand-in with a grace period does not report renewals.
    pub grace: Duration,
    /// The change sources that the stand-in claims.
    pub sources: Vec<i64>,
    /// How often the stand-in retries the claims that have not been granted yet.
    pub claim_every: Duration,
    /// An object that the stand-in keeps writing to, with the fencing token of its first claim. Each write is reported.
    pub write_object: Option<i64>,
}

impl StandInOptions {
    /// Options for a master with this name, a three-second lease, and a claim attempt every 50 ms.
    #[must_use]
    pub fn new(name: &str, endpoints: Vec<String>) -> StandInOptions {
        StandInOptions {
            name: name.to_owned(),
            endpoints,
            ttl: Duration::from_secs(3),
            grace: Duration::ZERO,
            sources: Vec::new(),
            claim_every: Duration::from_millis(50),
            write_object: None,
        }
    }
}

/// An event reported by a stand-in. All times are in microseconds on CLOCK_BOOTTIME.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Event {
    /// The stand-in has opened its lease.
    Opened {
        /// The id of the new lease.
        lease: u64,
        /// The stand-in's master id.
        master: i64,
    },
    /// The node to which the lease is attached has answered. Only leases with a grace period report this event.
    Attached,
    /// The stand-in saw a renewal succeed. Opening the lease counts as a renewal.
    Renewed {
        /// When the stand-in sent the first attempt of this renewal.
        sent_us: u64,
    },
    /// The stand-in was granted a change source.
    Granted {
        /// The change source.
        source: i64,
        /// The fencing token that came with the grant.
        token: u64,
        /// When the stand-in sent the claim request that succeeded.
        sent_us: u64,
        /// When the answer arrived.
        at_us: u64,
    },
    /// The stand-in was granted all its change sources.
    AllGranted {
        /// When the last answer arrived.
        at_us: u64,
    },
    /// The stand-in has lost its lease.
    Lost {
        /// How the lease was lost: `Expired`, `Ended` or `Closed`.
        loss: String,
        /// When the stand-in was told of the loss.
        at_us: u64,
    },
    /// The stand-in made a fenced write through its `LeaseHolder`, and the call has returned.
    Wrote {
        /// When the write began.
        began_us: u64,
        /// When the write's result arrived.
        at_us: u64,
        /// The write's result: `ok`, the cluster's reason for refusing it, `LEASE_LOST`, or another error.
        result: String,
    },
    /// After losing its lease, the stand-in sent a write with its old fence, bypassing the lease holder's own check.
    StaleWrite {
        /// The write's result: `ok`, the cluster's reason for refusing it, or another error.
        result: String,
    },
    /// Something else went wrong.
    Failed {
        /// The error message.
        message: String,
    },
}

/// A running stand-in master. Dropping this value kills the process and waits for the exit.
#[derive(Debug)]
pub struct StandIn {
    child: Child,
    seen: Vec<Event>,
}

impl StandIn {
    /// Starts a stand-in, without waiting for it.
    ///
    /// # Errors
    /// If the program has not been built.
    pub fn start(options: &StandInOptions) -> anyhow::Result<StandIn> {
        let mut command = Command::new(programs::stand_in()?);
        command.arg(serde_json::to_string(options)?);
        Ok(StandIn { child: Child::start(&mut command)?, seen: Vec::new() })
    }

    /// Waits for an event that `pick` accepts. Other events are skipped, and can be found in [`StandIn::seen`].
    ///
    /// # Errors
    /// Fails if `pick` accepts no event before the timeout `within`, or if the stand-in reports a failure.
    pub async fn next<T>(
        &mut self,
        what: &str,
        within: Duration,
        mut pick: impl FnMut(&Event) -> Option<T>,
    ) -> anyhow::Result<T> {
        let deadline = Instant::now() + within;
        loop {
            let line = tokio::time::timeout_at(deadline, self.child.lines.recv()).await;
            let line = line
                .with_context(|| format!("the stand-in says {what}: not within {within:?}"))?
                .with_context(|| format!("the stand-in has ended before it said {what}"))?;
            let event = parse(&line);
            if let Event::Failed { message } = &event {
                bail!("the stand-in failed: {message}");
            }
            let picked = pick(&event);
            self.seen.push(event);
            if let Some(picked) = picked {
                return Ok(picked);
            }
        }
    }

    /// Waits until the stand-in has been granted all its change sources.
    pub async fn all_granted(&mut self) -> anyhow::Result<()> {
        let pick = |event: &Event| matches!(event, Event::AllGranted { .. }).then_some(());
        self.next("all granted", crate::HANG, pick).await
    }

    /// Returns all events that the stand-in has reported so far, without waiting for more.
    pub fn seen(&mut self) -> &[Event] {
        while let Ok(line) = self.child.lines.try_recv() {
            self.seen.push(parse(&line));
        }
        &self.seen
    }

    /// When the latest reported renewal was sent, in microseconds on CLOCK_BOOTTIME.
    pub fn last_renewal_us(&mut self) -> Option<u64> {
        self.seen().iter().rev().find_map(|event| match event {
            Event::Renewed { sent_us } => Some(*sent_us),
            Event::Opened { .. }
            | Event::Attached
            | Event::Granted { .. }
            | Event::AllGranted { .. }
            | Event::Lost { .. }
            | Event::Wrote { .. }
            | Event::StaleWrite { .. }
            | Event::Failed { .. } => None,
        })
    }

    /// Sends SIGKILL and waits for the exit.
    pub fn kill(&mut self) {
        self.child.kill();
    }

    /// Sends SIGKILL, waits for the exit, and reads all remaining events.
    pub async fn kill_and_hear(&mut self) {
        let rest = self.child.kill_and_hear().await;
        self.seen.extend(rest.iter().map(|line| parse(line)));
    }

    /// Freezes the process with SIGSTOP.
    ///
    /// # Errors
    /// If the process is gone.
    pub fn pause(&self) -> anyhow::Result<()> {
        self.child.signal(Signal::STOP)
    }

    /// Resumes the process with SIGCONT.
    ///
    /// # Errors
    /// If the process is gone.
    pub fn resume(&self) -> anyhow::Result<()> {
        self.child.signal(Signal::CONT)
    }
}

fn parse(line: &str) -> Event {
    serde_json::from_str(line)
        .unwrap_or_else(|_| Event::Failed { message: format!("it said {line}") })
}
