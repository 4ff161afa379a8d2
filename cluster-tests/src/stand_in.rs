//! A master in a process of its own, to be killed, frozen and cut off.
//!
//! The program (`src/bin/stand_in.rs`) prints what happens to it as JSON, one object a line, with
//! the moment on CLOCK_BOOTTIME in microseconds, which all processes of a machine share.

use std::process::Command;
use std::time::Duration;

use anyhow::{Context as _, bail};
use rustix::process::Signal;
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use crate::child::Child;
use crate::programs;

/// What a stand-in is to do.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct StandInOptions {
    /// Its name as a master.
    pub name: String,
    /// The client endpoints that it begins with.
    pub endpoints: Vec<String>,
    /// How long its lease lives.
    pub ttl: Duration,
    /// The grace of its lease; zero: none. With one it says nothing of its renewals.
    pub grace: Duration,
    /// The change sources that it claims.
    pub sources: Vec<i64>,
    /// How often it tries to claim those that it has not got.
    pub claim_every: Duration,
    /// With an object id: it writes there all the time, under the fence of its first claim, and says
    /// how each write began and ended.
    pub write_object: Option<i64>,
}

impl StandInOptions {
    /// A master of this name with a lease of three seconds, claiming every 50 ms.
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

/// What a stand-in has said. All moments are microseconds on CLOCK_BOOTTIME.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Event {
    /// It has its lease.
    Opened {
        /// The lease.
        lease: u64,
        /// Its id as a master.
        master: i64,
    },
    /// A node has answered on the connection that its lease, with a grace, is attached to.
    Attached,
    /// It saw a renewal succeed, the opening included.
    Renewed {
        /// When that renewal was sent for the first time.
        sent_us: u64,
    },
    /// It was granted a change source.
    Granted {
        /// Which.
        source: i64,
        /// Under which token.
        token: u64,
        /// When the claim that was granted was sent.
        sent_us: u64,
        /// When the answer was there.
        at_us: u64,
    },
    /// It has all that it wanted.
    AllGranted {
        /// When the last answer was there.
        at_us: u64,
    },
    /// Its lease is lost.
    Lost {
        /// How: `Expired`, `Ended` or `Closed`.
        loss: String,
        /// When its owner was told.
        at_us: u64,
    },
    /// A write through the holder, under the fence, has ended.
    Wrote {
        /// When it began.
        began_us: u64,
        /// When its result was there.
        at_us: u64,
        /// `ok`, the reason of a refusal, `LEASE_LOST`, or another error.
        result: String,
    },
    /// A write under the old fence that went around the holder, after the loss, has ended.
    StaleWrite {
        /// `ok`, the reason of a refusal, or another error.
        result: String,
    },
    /// Something else went wrong.
    Failed {
        /// What.
        message: String,
    },
}

/// A master's process. Dropping it kills it and waits for it.
#[derive(Debug)]
pub struct StandIn {
    child: Child,
    seen: Vec<Event>,
}

impl StandIn {
    /// Starts one, and waits for nothing.
    ///
    /// # Errors
    /// If it has not been built.
    pub fn start(options: &StandInOptions) -> anyhow::Result<StandIn> {
        let mut command = Command::new(programs::stand_in()?);
        command.arg(serde_json::to_string(options)?);
        Ok(StandIn { child: Child::start(&mut command)?, seen: Vec::new() })
    }

    /// Waits for an event that `pick` takes; events that it does not take are passed over, and can
    /// be found in [`StandIn::seen`].
    ///
    /// # Errors
    /// If there is none within this time, or something went wrong in the process.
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

    /// Waits until it has all the change sources that it wants.
    pub async fn all_granted(&mut self) -> anyhow::Result<()> {
        let pick = |event: &Event| matches!(event, Event::AllGranted { .. }).then_some(());
        self.next("all granted", crate::HANG, pick).await
    }

    /// All events so far, without waiting.
    pub fn seen(&mut self) -> &[Event] {
        while let Ok(line) = self.child.lines.try_recv() {
            self.seen.push(parse(&line));
        }
        &self.seen
    }

    /// The last renewal that it saw, of those passed over so far: when it was sent, in microseconds
    /// on CLOCK_BOOTTIME.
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

    /// SIGKILL; returns when it is gone.
    pub fn kill(&mut self) {
        self.child.kill();
    }

    /// SIGKILL; returns when it is gone and all that it said has been taken in.
    pub async fn kill_and_hear(&mut self) {
        let rest = self.child.kill_and_hear().await;
        self.seen.extend(rest.iter().map(|line| parse(line)));
    }

    /// SIGSTOP.
    ///
    /// # Errors
    /// If it is gone.
    pub fn pause(&self) -> anyhow::Result<()> {
        self.child.signal(Signal::STOP)
    }

    /// SIGCONT.
    ///
    /// # Errors
    /// If it is gone.
    pub fn resume(&self) -> anyhow::Result<()> {
        self.child.signal(Signal::CONT)
    }
}

fn parse(line: &str) -> Event {
    serde_json::from_str(line)
        .unwrap_or_else(|_| Event::Failed { message: format!("it said {line}") })
}
