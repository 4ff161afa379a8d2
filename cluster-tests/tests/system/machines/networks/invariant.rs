//! Small writes work again within 15 s, plus the time that the bytes need, and the act succeeds.
//!
//! Only where no sound majority is left, every node may instead be not ready, with `status` naming a link and its
//! error. Writes then resume once the fault ends. Timed runs also count terms, because only they have idle processors.
//! While a slow transfer stops the writes, the nodes say so in the same way.

use std::cell::Cell;
use std::pin::pin;
use std::time::{Duration, Instant};

use anyhow::{Context as _, bail, ensure};
use holdfast_cluster_tests::{bound, is_timed, millis, timed};
use tokio::time::{sleep, timeout};

use super::acts::{Act, write_small};
use super::bed::{Bed, OUTSIDER, VOTERS};
use super::faults::Fault;

/// The time between small writes, and between looks at the nodes.
const STEP: Duration = millis(250);
/// A longer pause than this is a standstill, and not just an election.
const STANDSTILL: Duration = Duration::from_secs(5);
/// How long the nodes may be ready under a new leader, whose entries move until they meet the fault too.
const NEW_LEADER_READY_MAX: Duration = Duration::from_secs(4);
/// After this long without a commit, no node is ready: ten seconds, and the time to tell all nodes.
const OVERDUE: Duration = Duration::from_secs(13);
const MINUTE: Duration = Duration::from_secs(60);

/// What the clients have seen since the fault began.
struct Seen {
    began: Instant,
    /// When the latest small write was acknowledged.
    written: Cell<Instant>,
    longest_pause: Cell<Duration>,
    /// When the act succeeded.
    acted: Cell<Option<Instant>>,
    /// Whether a small write that was sent after the act has been acknowledged.
    has_written_since: Cell<bool>,
}

/// Runs the bed's cell, and returns its figures.
pub(super) async fn check(bed: &mut Bed<'_>) -> anyhow::Result<String> {
    let cell = bed.cell;
    cell.act.prepare(bed).await?;
    write_small(&bed.client, bed.object).await?;
    let term = bed.term().await?;
    cell.fault.begin(bed)?;
    let seen = Seen::new();
    let terms = {
        let mut clients = pin!(seen.run_clients(bed));
        let judged = async {
            watch(bed, &seen).await?;
            let terms = bed.term().await? - term;
            if !cell.has_sound_majority() {
                resume(bed, &seen).await?;
            }
            anyhow::Ok(terms)
        };
        tokio::select! {
            Err(error) = &mut clients => return Err(error),
            terms = judged => terms?,
        }
    };
    bed.router.check()?;
    bed.site.machines().iter().try_for_each(|machine| machine.check().map(drop))?;
    let logs = bed.site.machines().iter().map(|it| it.log()).collect::<Result<String, _>>()?;
    let standstills: Vec<&str> =
        logs.lines().filter(|it| it.contains("entries reach no majority")).collect();
    ensure!(standstills.iter().all(|it| names_a_link(it)), "no link in one of {standstills:?}");
    for number in 1..=OUTSIDER {
        let is_full = bed.site.machine(number).log()?.contains("connections are open (the limit)");
        ensure!(!is_full, "attempts have filled the peer port of n{number}");
    }
    let must_stand_still = cell.act == Act::Write && !cell.has_sound_majority();
    ensure!(!must_stand_still || !standstills.is_empty(), "no node has logged the standstill");
    let took = seen.acted.get().context("the act has ended")? - seen.began;
    let pause = seen.longest_pause.get();
    let figures = format!("longest pause {pause:.1?}, act {took:.1?}, {terms} new terms");
    ensure!(!is_timed() || cell.terms_max().is_none_or(|max| terms <= max), "{figures}");
    Ok(figures)
}

/// Checks the invariant for as long as the fault lasts.
async fn watch(bed: &Bed<'_>, seen: &Seen) -> anyhow::Result<()> {
    let cell = bed.cell;
    let pause_max = bound(cell.pause_max());
    // A forwarded write travels twice.
    let act_max = MINUTE + pause_max + 2 * cell.fault.time_for(cell.kilobytes);
    // The fault outlasts the 10 s after which a leader gives way.
    let is_long = !cell.has_sound_majority() || cell.fault == Fault::HeavyLoss;
    let lasts = timed(if is_long { MINUTE } else { Duration::from_secs(15) }, Duration::ZERO);
    let mut is_explained = false;
    loop {
        sleep(STEP).await;
        let (pause, may_stop) = (seen.pause(), !cell.has_sound_majority());
        if may_stop && pause > STANDSTILL && !is_explained {
            is_explained = explains(bed).await?;
        }
        if pause > pause_max && !(is_explained && bed.ready().await.is_empty()) {
            if may_stop {
                sleep(NEW_LEADER_READY_MAX).await;
            }
            if !may_stop || (!explains(bed).await? && seen.pause() > pause) {
                let ready = bed.ready().await;
                bail!("no write for {pause:.1?}; ready: {ready:?}\n{}", status(bed).await?);
            }
        }
        if cell.has_slow_transfer() && pause > OVERDUE {
            admits_the_pause(bed, seen).await?;
        }
        let took = seen.began.elapsed();
        if took >= lasts && (is_explained || seen.has_written_since.get()) {
            return Ok(());
        }
        if took > act_max {
            bail!("the act has not ended after {took:.0?}\n{}", status(bed).await?);
        }
    }
}

/// Checks what the nodes say about a slow transfer, unless it is just ending.
async fn admits_the_pause(bed: &Bed<'_>, seen: &Seen) -> anyhow::Result<()> {
    let (ready, said) = (bed.ready().await, status(bed).await?);
    let is_named = bed.cell.fault != Fault::VerySlowLink || said.contains("a transfer is slow");
    let is_true =
        ready.is_empty() && said.contains("error[no-quorum]") && names_a_link(&said) && is_named;
    sleep(NEW_LEADER_READY_MAX).await;
    let pause = seen.pause();
    ensure!(is_true || pause < OVERDUE, "no write for {pause:.1?}; ready: {ready:?}\n{said}");
    Ok(())
}

/// Ends the fault, and waits until the act and a small write have succeeded, and all nodes are ready.
async fn resume(bed: &Bed<'_>, seen: &Seen) -> anyhow::Result<()> {
    bed.router.pass_all()?;
    let resumed = async {
        while !seen.has_written_since.get() || bed.ready().await.len() < bed.running().count() {
            sleep(STEP).await;
        }
    };
    timeout(bound(bed.cell.pause_max()), resumed).await.context("resume after the fault")
}

/// Whether no node is ready, and `status` says why.
async fn explains(bed: &Bed<'_>) -> anyhow::Result<bool> {
    Ok(bed.ready().await.is_empty() && names_a_link(&status(bed).await?))
}

async fn status(bed: &Bed<'_>) -> anyhow::Result<String> {
    let ended = bed.command(&["status"]).await?;
    Ok(ended.stdout + &ended.stderr)
}

fn names_a_link(text: &str) -> bool {
    VOTERS.iter().any(|from| VOTERS.iter().any(|to| text.contains(&format!("n{from} to n{to}: "))))
}

impl Seen {
    fn new() -> Seen {
        let began = Instant::now();
        let (longest_pause, acted, has_written_since) = Default::default();
        Seen { began, written: Cell::new(began), longest_pause, acted, has_written_since }
    }

    /// Performs the act, and makes small writes until one of the two fails.
    async fn run_clients(&self, bed: &Bed<'_>) -> anyhow::Result<()> {
        let act = async {
            bed.cell.act.perform(bed).await?;
            self.acted.set(Some(Instant::now()));
            Ok(())
        };
        tokio::try_join!(act, self.keep_writing(bed)).map(drop)
    }

    async fn keep_writing(&self, bed: &Bed<'_>) -> anyhow::Result<()> {
        loop {
            let has_acted = self.acted.get().is_some();
            write_small(&bed.client, bed.object).await.context("a small write")?;
            self.longest_pause.set(self.longest_pause.get().max(self.pause()));
            self.written.set(Instant::now());
            self.has_written_since.set(has_acted);
            sleep(STEP).await;
        }
    }

    fn pause(&self) -> Duration {
        self.written.get().elapsed()
    }
}
