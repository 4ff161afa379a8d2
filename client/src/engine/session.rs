//! Client sessions, which ensure that each write is executed at most once.
//!
//! A session gives each write a sequence number (seq). The lowest pending seq is `first_incomplete`. The cluster keeps
//! the reply to each write with that seq or a higher one, so it can answer a retry without executing the write again.
//!
//! Invariants:
//! - Each seq is issued only once. `first_incomplete` is the lowest seq whose write is still pending. A write stops
//!   being pending when it is cancelled, or when it returns to its caller (even with an unknown outcome).
//! - Each write carries `first_incomplete`. Once the cluster has recorded that value, it refuses delayed attempts with
//!   a lower seq. Only a write that goes through the Raft log records the value, and the `resent` flag forces a write
//!   through the log. So while an abandoned write may still be in flight, the client flags later writes as resent,
//!   until one of them is answered.
//! - An abandoned write is not applied after a write that began later. The later write first waits until
//!   `first_incomplete` has passed the abandoned one (`Session::pass`). Renewals do not wait.
//! - At most [`UNDECIDED_MAX`] seqs lie between `first_incomplete` and the next seq.
//! - A write begins only if its session cannot expire before the write times out. The session's age is measured on
//!   CLOCK_BOOTTIME, from just before the first attempt of the latest open or keep-alive call. The leader may answer a
//!   write without a log entry, and so without refreshing the session. Writes therefore do not reset the age. We assume
//!   that the cluster clock runs ahead of the client's clock by no more than the margin in `Session::age_max`.
//! - A write that may have been sent is never moved to another session.
//! - A session is used only in the cluster that opened it.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use holdfast_proto::v1 as proto;
use holdfast_proto::v1::Reason;
use tokio::sync::{Notify, OwnedSemaphorePermit, Semaphore};
use tonic::Code;

use super::call;
use super::cluster_id::ClusterId;
use super::pool::Pool;
use super::progress::Kind;
use crate::base::{BootTime, Cause, Deadline, Error, locked, millis};

/// Maximum number of writes that may await their outcome in one session. The cluster refuses more.
pub(crate) const UNDECIDED_MAX: u64 = 256;
/// Only a cluster of release 0.1.0 issues lower session ids. It would apply a commit without checking its fence.
const SESSIONS_FROM_MIN: u64 = 1 << 40;
/// Size of a session's semaphore. Each pending write holds one permit.
const PERMITS: usize = 256;
/// A write's deadline wakes it every second. If its future was not polled for this long, the program has put it aside,
/// perhaps until a later write returns. That later write must not wait for it.
const UNPOLLED_MAX: Duration = Duration::from_secs(2);
/// How often a waiting write looks for such writes, and for the end of its session.
const LOOK_EVERY: Duration = Duration::from_millis(100);

/// The session of a client and all its clones; opened when first needed.
#[derive(Debug)]
pub(crate) struct Sessions {
    // A blocking mutex is enough, because it is held only to clone or replace the `Arc`.
    current: Mutex<Option<Arc<Session>>>,
    /// The idle time-out of a new session. Locked while one is being opened, so that other callers wait for the result.
    idle: tokio::sync::Mutex<Duration>,
}

impl Sessions {
    /// Starts with `session`, if given, instead of opening a new one. No other client may still use that session.
    pub(crate) fn new(idle: Duration, session: Option<Arc<Session>>) -> Sessions {
        Sessions { current: Mutex::new(session), idle: tokio::sync::Mutex::new(idle) }
    }

    /// Returns a session that will outlive any write that begins now.
    pub(crate) async fn current(
        &self,
        pool: &Arc<Pool>,
        deadline: Deadline,
    ) -> Result<Arc<Session>, Error> {
        if let Some(session) = self.usable(pool, BootTime::now()) {
            return Ok(session);
        }
        let idle = tokio::time::timeout(deadline.remaining(), self.idle.lock()).await;
        let idle = idle.map_err(|_| not_sent("cannot open a session in time"))?;
        if let Some(session) = self.usable(pool, BootTime::now()) {
            return Ok(session);
        }
        let session = Arc::new(open(pool, *idle, deadline).await?);
        *locked(&self.current) = Some(session.clone());
        Ok(session)
    }

    /// Gives later writes a session with at least this idle time-out. A shorter session expires after its last write.
    pub(crate) async fn lengthen(&self, wanted: Duration) {
        let mut idle = self.idle.lock().await;
        if *idle < wanted {
            *idle = wanted;
            self.take();
        }
    }

    pub(crate) fn has_current(&self) -> bool {
        locked(&self.current).is_some()
    }

    /// Takes the current session, so that the caller can close it.
    pub(crate) fn take(&self) -> Option<Arc<Session>> {
        locked(&self.current).take()
    }

    /// Stops using this session if it is the current session. The session then expires unused.
    pub(crate) fn leave(&self, session: &Arc<Session>) {
        session.mark_gone();
        let mut current = locked(&self.current);
        if current.as_ref().is_some_and(|current| Arc::ptr_eq(current, session)) {
            *current = None;
        }
    }

    fn usable(&self, pool: &Arc<Pool>, now: BootTime) -> Option<Arc<Session>> {
        let session = locked(&self.current).clone()?;
        let age = now.since(*locked(&session.used));
        let is_gone = session.is_gone.load(Ordering::Acquire);
        if age >= session.age_max()
            || is_gone
            || pool.other_cluster(session.cluster.as_ref()).is_some()
        {
            return None;
        }
        if age >= session.idle / 3 && !session.is_being_kept.swap(true, Ordering::AcqRel) {
            // Send the keep-alive in the background, with its own deadline: the session is still usable meanwhile.
            tokio::spawn(session.clone().keep(pool.clone()));
        }
        Some(session)
    }
}

#[derive(Debug)]
pub(crate) struct Session {
    pub(crate) id: u64,
    /// The id of the cluster that opened the session, or `None` if the node's answer had no cluster id.
    pub(crate) cluster: Option<ClusterId>,
    idle: Duration,
    /// When the session was last opened or kept alive. The clock is read just before that call's first attempt.
    used: Mutex<BootTime>,
    is_being_kept: AtomicBool,
    /// Set once the cluster reports that it does not know the session, or the client leaves the session.
    is_gone: AtomicBool,
    /// Notified when `is_gone` is set.
    went: Notify,
    permits: Arc<Semaphore>,
    // A std lock: held for an insert or a removal, never across an await.
    window: Mutex<Window>,
    /// Notified whenever `first_incomplete` rises.
    moved: Notify,
}

#[derive(Debug)]
struct Window {
    next: u64,
    /// Seqs that are issued but not yet answered, and when the future of each write was last polled.
    open: BTreeMap<u64, BootTime>,
    /// Abandoned writes below this seq may still be in flight, and the cluster would apply them. 0 if there are none.
    strays_below: u64,
}

impl Window {
    fn first_incomplete(&self) -> u64 {
        self.open.keys().next().copied().unwrap_or(self.next)
    }
}

impl Session {
    pub(crate) fn new(
        id: u64,
        cluster: Option<ClusterId>,
        idle: Duration,
        used: BootTime,
    ) -> Session {
        Session {
            id,
            cluster,
            idle,
            used: Mutex::new(used),
            is_being_kept: AtomicBool::new(false),
            is_gone: AtomicBool::new(false),
            went: Notify::new(),
            permits: Arc::new(Semaphore::new(PERMITS)),
            window: Mutex::new(Window { next: 1, open: BTreeMap::new(), strays_below: 0 }),
            moved: Notify::new(),
        }
    }

    /// Longest time that a write in this session may take: half of the session's idle time-out.
    pub(crate) fn call_timeout_max(&self) -> Duration {
        self.idle / 2
    }

    /// Returns the maximum age of a session at which a write may begin. Age counts from the opening or last keep-alive.
    /// The result is the idle time-out, minus a write's maximum duration, minus 1 % and 10 ms for clock drift.
    fn age_max(&self) -> Duration {
        let margin = self.idle / 100 + Duration::from_millis(10);
        self.idle.saturating_sub(self.call_timeout_max()).saturating_sub(margin)
    }

    /// The value that `first_incomplete` must reach before a new write can make all abandoned writes stale. `None` if
    /// it has.
    pub(crate) fn barrier(&self) -> Option<u64> {
        let window = locked(&self.window);
        (window.first_incomplete() < window.strays_below).then_some(window.strays_below)
    }

    /// Waits until no write below `barrier` is pending, or the session takes no more writes. Holds no permit meanwhile,
    /// because a renewal may need it.
    pub(crate) async fn pass(&self, barrier: u64, deadline: Deadline) -> Result<(), Error> {
        let mut stalled_since = None;
        // A session that was left may have an uncertain commit, whose reply the cluster must keep.
        while !self.is_gone.load(Ordering::Acquire) {
            let moved = self.moved.notified();
            if let Some(since) = stalled_since {
                self.skip_unpolled(barrier, since);
            }
            if locked(&self.window).first_incomplete() >= barrier {
                break;
            }
            if deadline.has_passed() {
                return Err(not_sent("a write was abandoned, and an older one has no answer yet"));
            }
            // Writes are judged only after the pause, so that they get their turn if the whole process was stopped.
            let now = BootTime::now();
            let pause = deadline.remaining().min(LOOK_EVERY);
            stalled_since = tokio::time::timeout(pause, moved).await.is_err().then_some(now);
        }
        Ok(())
    }

    /// Lets `first_incomplete` pass the writes below `barrier` that the program had put aside at `then`. Such a write
    /// still gets an answer that has arrived, but the cluster refuses its further attempts.
    fn skip_unpolled(&self, barrier: u64, then: BootTime) {
        let mut window = locked(&self.window);
        let before = window.first_incomplete();
        window.open.retain(|seq, polled| *seq >= barrier || then.since(*polled) < UNPOLLED_MAX);
        if window.first_incomplete() > before {
            self.moved.notify_waiters();
        }
    }

    /// Allocates a sequence number for a new write. Waits while too many earlier writes are still pending.
    pub(crate) async fn allot(self: &Arc<Session>, deadline: Deadline) -> Result<Seq, Error> {
        let allot = async {
            // The semaphore is never closed, so this cannot fail. The loop below enforces the limit in any case.
            let permit = self.permits.clone().acquire_owned().await.ok();
            loop {
                let moved = self.moved.notified();
                tokio::pin!(moved);
                moved.as_mut().enable();
                if let Some((number, told)) = self.next_seq() {
                    let session = self.clone();
                    return Seq { number, session, told, is_decided: false, _permit: permit };
                }
                moved.await;
            }
        };
        tokio::time::timeout(deadline.remaining(), allot).await.map_err(|_| {
            not_sent(&format!("{UNDECIDED_MAX} earlier writes of this session are undecided"))
        })
    }

    /// Allocates the next seq; `None` if too many writes are pending. If an abandoned write may still be in flight,
    /// also returns the current `first_incomplete`, which the new write must report through the Raft log.
    fn next_seq(&self) -> Option<(u64, Option<u64>)> {
        let mut window = locked(&self.window);
        let number = window.next;
        if number - window.first_incomplete() >= UNDECIDED_MAX {
            return None;
        }
        window.next += 1;
        window.open.insert(number, BootTime::now());
        let first_incomplete = window.first_incomplete();
        Some((number, (window.strays_below > 0).then_some(first_incomplete)))
    }

    fn finish(&self, seq: &Seq) {
        let has_moved = {
            let mut window = locked(&self.window);
            let before = window.first_incomplete();
            window.open.remove(&seq.number);
            if !seq.is_decided {
                window.strays_below = window.strays_below.max(seq.number + 1);
            } else if seq.told.is_some_and(|told| told >= window.strays_below) {
                window.strays_below = 0;
            }
            window.first_incomplete() > before
        };
        if has_moved {
            self.moved.notify_waiters();
        }
    }

    async fn keep(self: Arc<Session>, pool: Arc<Pool>) {
        let began = BootTime::now();
        let context = proto::WriteContext { session_id: self.id, ..Default::default() };
        let request = proto::KeepSessionRequest { context: Some(context) };
        let deadline = Deadline::after(self.idle / 8);
        let result = call::run(&pool, Kind::Read, self.cluster.clone(), deadline, &request).await;
        match result {
            Ok(_) => *locked(&self.used) = began,
            Err(error) if error.is_session_gone() || error.is_of_other_cluster() => {
                self.mark_gone();
            }
            // Unless a later keep-alive succeeds, the session expires and a new one is opened.
            Err(error) => {
                tracing::debug!(session = self.id, %error, "cannot keep the session alive")
            }
        }
        self.is_being_kept.store(false, Ordering::Release);
    }

    /// Prevents new writes from using this session.
    pub(crate) fn mark_gone(&self) {
        self.is_gone.store(true, Ordering::Release);
        self.went.notify_waiters();
    }

    /// Completes once new writes need another session.
    pub(crate) async fn gone(&self) {
        let went = self.went.notified();
        if !self.is_gone.load(Ordering::Acquire) {
            went.await;
        }
    }
}

/// The sequence number of one write in its session, reserved until the write is answered or cancelled.
#[derive(Debug)]
pub(crate) struct Seq {
    number: u64,
    session: Arc<Session>,
    /// `first_incomplete` at the time this seq was allocated. `None` unless the write must get it into the Raft log.
    told: Option<u64>,
    /// Whether the write has a definite result, so that none of its attempts can still be executed.
    is_decided: bool,
    _permit: Option<OwnedSemaphorePermit>,
}

impl Seq {
    /// Builds the session fields of a request, with the current `first_incomplete`. Call this for each attempt.
    pub(crate) fn context(&self, resent: bool) -> proto::WriteContext {
        proto::WriteContext {
            session_id: self.session.id,
            seq: self.number,
            first_incomplete: locked(&self.session.window).first_incomplete().min(self.number),
            resent: resent || self.told.is_some(),
        }
    }

    /// Records that the program still drives this write.
    pub(crate) fn note_poll(&self) {
        let now = BootTime::now();
        locked(&self.session.window).open.entry(self.number).and_modify(|polled| *polled = now);
    }

    /// Marks the write as finished with a definite result. Merely dropping a seq leaves the result undecided.
    pub(crate) fn decide(mut self, was_carried_out: bool) {
        self.is_decided = true;
        if !was_carried_out {
            // A refused write may have no log entry, so the cluster may not have recorded `first_incomplete`.
            self.told = None;
        }
    }
}

impl Drop for Seq {
    fn drop(&mut self) {
        self.session.finish(self);
    }
}

/// Opens a session. A retry may open a second session, which is harmless because an unused session expires.
async fn open(pool: &Pool, idle: Duration, deadline: Deadline) -> Result<Session, Error> {
    let began = BootTime::now();
    let idle_ms = millis(idle);
    let request = proto::OpenSessionRequest { idle_ms };
    let opened = call::run(pool, Kind::Read, None, deadline, &request).await;
    // Report a failure as "not applied", because the write that needs this session has not been sent yet.
    let opened = opened.map_err(Error::before_sending)?;
    if opened.session_id < SESSIONS_FROM_MIN {
        let message = "this node is too old; upgrade the nodes first".to_owned();
        return Err(Error::refused(Reason::OldRelease, Code::FailedPrecondition, message, &[]));
    }
    let cluster = opened.header.map(|header| header.cluster_id).filter(|id| !id.is_empty());
    let (cluster, idle) = (cluster.map(ClusterId::from), Duration::from_millis(opened.idle_ms));
    Ok(Session::new(opened.session_id, cluster, idle, began))
}

fn not_sent(why: &str) -> Error {
    let cause = Cause { summary: format!("not sent: {why}"), attempts: Vec::new() };
    Error::NotApplied { cause, header: None }
}

#[cfg(test)]
mod tests {
    //! Tests of seq numbering, and of when a session is too old for a new write.

    use std::assert_matches;

    use super::*;
    use crate::base::ClientConfig;

    const SECOND: Duration = Duration::from_secs(1);

    fn session(idle: Duration) -> Arc<Session> {
        Arc::new(Session::new(7, None, idle, BootTime::now()))
    }

    async fn allot(session: &Arc<Session>) -> Result<Seq, Error> {
        session.allot(Deadline::after(60 * SECOND)).await
    }

    // guarantee: exactly-once
    #[tokio::test]
    async fn first_incomplete_is_the_lowest_seq_not_answered() -> Result<(), Error> {
        let session = session(600 * SECOND);
        let first = allot(&session).await?;
        let second = allot(&session).await?;
        let third = allot(&session).await?;
        assert_eq!((first.number, second.number, third.number), (1, 2, 3));
        assert_eq!(third.context(false).first_incomplete, 1);
        second.decide(true);
        assert_eq!(third.context(true).first_incomplete, 1);
        first.decide(true);
        assert_eq!(third.context(true).first_incomplete, 3);
        third.decide(true);
        let fourth = allot(&session).await?;
        let expected =
            proto::WriteContext { session_id: 7, seq: 4, first_incomplete: 4, resent: false };
        assert_eq!(fourth.context(false), expected);
        Ok(())
    }

    // By the time a later write is answered, the cluster refuses all attempts of a cancelled write.
    // guarantee: exactly-once
    #[tokio::test]
    async fn writes_after_one_given_up_go_through_the_log() -> Result<(), Error> {
        let session = session(600 * SECOND);
        let first = allot(&session).await?;
        let given_up = allot(&session).await?;
        assert!(!given_up.context(false).resent);
        drop(given_up);
        // The first write is pending, so `first_incomplete` cannot rise. A renewal, which does not wait, thus cannot
        // make the second write stale.
        let third = allot(&session).await?;
        assert!(third.context(false).resent);
        third.decide(true);
        first.decide(true);
        // The fourth write is refused, perhaps without a log entry, so the fifth must still be flagged as resent.
        let fourth = allot(&session).await?;
        assert!(fourth.context(false).resent);
        fourth.decide(false);
        let fifth = allot(&session).await?;
        assert!(fifth.context(false).resent);
        fifth.decide(true);
        let sixth = allot(&session).await?;
        assert!(!sixth.context(false).resent);
        Ok(())
    }

    // guarantee: no-late-write
    #[tokio::test]
    async fn later_write_waits_only_for_writes_older_than_the_abandoned_one() -> Result<(), Error> {
        let session = session(600 * SECOND);
        let (older, abandoned) = (allot(&session).await?, allot(&session).await?);
        let _younger = allot(&session).await?;
        assert_eq!(session.barrier(), None);
        drop(abandoned);
        assert_eq!(session.barrier(), Some(3));
        let error = session.pass(3, Deadline::after(Duration::ZERO)).await;
        assert_matches!(error, Err(Error::NotApplied { .. }));
        let passed = session.pass(3, Deadline::after(60 * SECOND));
        tokio::join!(passed, async { older.decide(true) }).0?;
        assert_eq!(allot(&session).await?.context(false).first_incomplete, 3);
        Ok(())
    }

    // guarantee: no-late-write, commit-outcomes
    #[tokio::test]
    async fn uncertain_commit_keeps_its_reply_and_holds_up_no_write() -> Result<(), Error> {
        let session = session(600 * SECOND);
        let _commit = allot(&session).await?;
        drop(allot(&session).await?);
        let sessions = Sessions::new(600 * SECOND, Some(session.clone()));
        let passed = session.pass(3, Deadline::after(60 * SECOND));
        tokio::join!(passed, async { sessions.leave(&session) }).0?;
        assert_eq!(locked(&session.window).first_incomplete(), 1);
        Ok(())
    }

    // guarantee: no-late-write
    #[tokio::test]
    async fn write_is_skipped_once_it_was_not_polled_for_2_s() -> Result<(), Error> {
        let session = session(600 * SECOND);
        let parked = allot(&session).await?;
        drop(allot(&session).await?);
        let polled = locked(&session.window).open[&1];
        session.skip_unpolled(3, polled + (UNPOLLED_MAX - Duration::from_millis(1)));
        assert_eq!(session.barrier(), Some(3));
        session.skip_unpolled(3, polled + UNPOLLED_MAX);
        assert_eq!(session.barrier(), None);
        assert_eq!(parked.context(true).first_incomplete, 1, "its attempts stay well-formed");
        Ok(())
    }

    // guarantee: exactly-once
    #[tokio::test]
    async fn write_257_waits_for_the_first_one() -> Result<(), Error> {
        let session = session(600 * SECOND);
        let first = allot(&session).await?;
        for _ in 2..=UNDECIDED_MAX {
            // Each later write finishes at once. But the cluster keeps its reply while the first write is pending, so
            // the finished write still counts against the limit.
            drop(allot(&session).await?);
        }
        let error = session.allot(Deadline::after(Duration::from_millis(20))).await;
        let error = error.expect_err("the window is full");
        assert_matches!(&error, Error::NotApplied { .. });
        assert!(error.to_string().contains("256"), "{error}");

        let (next, ()) = tokio::join!(allot(&session), async { drop(first) });
        assert_eq!(next?.number, UNDECIDED_MAX + 1);
        Ok(())
    }

    // A write ends before its session can expire.
    // guarantee: exactly-once
    #[tokio::test]
    async fn old_session_is_not_used_for_a_new_write() {
        let pool = Pool::new(Arc::new(ClientConfig::new(Vec::<String>::new())), None);
        let sessions = Sessions::new(600 * SECOND, None);
        let began = BootTime::now();
        let session = Arc::new(Session::new(7, None, 600 * SECOND, began));
        *locked(&sessions.current) = Some(session.clone());
        assert_eq!(session.call_timeout_max(), 300 * SECOND);
        let is_usable = |age| sessions.usable(&pool, began + age).is_some();
        assert!(is_usable(SECOND));
        assert!(!session.is_being_kept.load(Ordering::Acquire));
        assert!(is_usable(293 * SECOND));
        assert!(session.is_being_kept.load(Ordering::Acquire), "it is kept in good time");
        // 600 s, minus 300 s for the call, minus a margin of 1 % plus 10 ms.
        assert!(!is_usable(294 * SECOND));
        session.mark_gone();
        assert!(!is_usable(SECOND));
    }
}
