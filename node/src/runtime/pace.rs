//! Runs openraft on the runtime without needless timer wake-ups.
//!
//! openraft wakes its core five times per heartbeat interval to check whether a heartbeat or an election is due. Those
//! 100 wake-ups per second were most of an idle node's CPU use. But a leader that has just sent heartbeats has nothing
//! to do until the next ones are due. And a follower that has just heard from its leader cannot start an election
//! before the minimum election timeout. So the sleep of openraft's ticker task is extended by the time in which nothing
//! can be due. At all other times, openraft's timing is unchanged.
//!
//! openraft takes its runtime as a type and passes no configuration to the runtime, so a node's [`Pace`] is attached to
//! the tasks that openraft spawns. The ticker is recognised as the only task whose `sleep_until` exceeds `FINEST`.
//!
//! openraft's core blocks for disk IO while it saves a vote, and reports nothing in the meantime. So `Pace` also keeps
//! two facts that the core may not know yet ([`Aside`]): the last leader that this node heard from, and the term in
//! which this node resigned as leader.

use std::future::Future;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use openraft::{AsyncRuntime, Instant as _, OptionalSend};

use super::{Base, Instant, locked, now, watch};

type RaftInstant = <Base as AsyncRuntime>::Instant;

/// Timer resolution. A sleep shorter than this cannot come from openraft's ticker task.
const FINEST: Duration = Duration::from_millis(1);

/// How long after the minimum election timeout the answer to a vote request is still accepted. This is enough time to
/// connect to the most distant supported node. If the answer is lost, the wait for it delays nothing else.
pub(crate) const LATE_VOTE_MAX: Duration = Duration::from_secs(3);

tokio::task_local! {
    static PACE: Arc<Pace>;
}

/// The timing of one node: when it last sent and received heartbeats.
#[derive(Debug)]
pub(crate) struct Pace {
    heartbeat: Duration,
    election_min: Duration,
    last: Mutex<Last>,
    aside: watch::Sender<Aside>,
}

/// Leadership information that openraft's core may not have yet.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Aside {
    /// The latest leader heard from, if any.
    pub(crate) heard: Option<Heard>,
    /// The term in which this node has permanently resigned as leader; 0 if there is no such term.
    pub(crate) resigned: u64,
    /// The term in which this node has stopped sending appends as leader; 0 if there is no such term.
    pub(crate) silent: u64,
}

/// A leader that this node has heard from.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Heard {
    pub(crate) term: u64,
    pub(crate) leader: u64,
}

#[derive(Debug, Default)]
struct Last {
    /// When this node last sent a heartbeat.
    sent: Option<Instant>,
    /// When this process last heard from a leader.
    heard: Option<Instant>,
}

impl Pace {
    /// `heartbeat` is the heartbeat interval, and `election_min` the minimum election timeout.
    pub(crate) fn new(heartbeat: Duration, election_min: Duration) -> Arc<Pace> {
        let aside = watch::channel(Aside::default()).0;
        Arc::new(Pace { heartbeat, election_min, last: Mutex::default(), aside })
    }

    /// Runs `start`, which starts openraft. Sets this `Pace` as a task-local, so that openraft's ticker inherits it.
    pub(crate) async fn drive<F: Future>(self: &Arc<Pace>, start: F) -> F::Output {
        PACE.scope(Arc::clone(self), start).await
    }

    pub(crate) fn heartbeat(&self) -> Duration {
        self.heartbeat
    }

    pub(crate) fn sent(&self) {
        locked(&self.last).sent = Some(now());
    }

    pub(crate) fn heard(&self) {
        locked(&self.last).heard = Some(now());
    }

    /// Records the leader of a term, as learned from that leader's appends.
    pub(crate) fn heard_leader(&self, term: u64, leader: u64) {
        self.aside.send_if_modified(|aside| {
            let is_news = aside.heard.is_none_or(|before| before.term < term);
            if is_news {
                aside.heard = Some(Heard { term, leader });
            }
            is_news
        });
    }

    /// Resigns as leader of a term, regardless of what openraft's core reports later.
    pub(crate) fn resign(&self, term: u64) {
        self.aside.send_if_modified(|aside| std::mem::replace(&mut aside.resigned, term) != term);
    }

    /// Stops sending appends for a term, so that the other nodes hold an election.
    pub(crate) fn fall_silent(&self, term: u64) {
        self.aside.send_if_modified(|aside| std::mem::replace(&mut aside.silent, term) != term);
    }

    /// Whether this node may send appends as leader of a term.
    pub(crate) fn may_send(&self, term: u64) -> bool {
        self.aside.borrow().silent != term
    }

    /// Subscribes to the leadership information that is kept outside openraft's core.
    pub(crate) fn aside(&self) -> watch::Receiver<Aside> {
        self.aside.subscribe()
    }

    /// The time since a leader was last heard from; `None` if never.
    pub(crate) fn silence(&self) -> Option<Duration> {
        locked(&self.last).heard.map(|heard| heard.elapsed())
    }

    /// Returns how long after `now` openraft's ticker can sleep without missing a heartbeat or an election timeout.
    fn quiet_for(&self, now: Instant) -> Duration {
        let last = locked(&self.last);
        let since = |at: Instant| now.saturating_duration_since(at);
        let until_heartbeat = last.sent.map(|sent| match since(sent) {
            early if early < self.heartbeat => self.heartbeat + FINEST - early,
            // A heartbeat is due, and the current tick is about to send it. Sleep until the following heartbeat.
            due if due < 2 * self.heartbeat => self.heartbeat + FINEST,
            _ => Duration::ZERO,
        });
        // A follower may be handed the leadership at any moment, and must then send heartbeats. So cap its sleep.
        let longest = self.election_min.min(3 * self.heartbeat);
        let until_election = last.heard.map(|heard| longest.saturating_sub(since(heard)));
        until_heartbeat.max(until_election).unwrap_or_default()
    }
}

/// The base runtime, with the ticker's sleep and the vote timeout adjusted by a [`Pace`].
#[derive(Debug)]
pub(crate) struct Paced(Base);

impl AsyncRuntime for Paced {
    type JoinError = <Base as AsyncRuntime>::JoinError;
    type JoinHandle<T: OptionalSend + 'static> = <Base as AsyncRuntime>::JoinHandle<T>;
    type Sleep = <Base as AsyncRuntime>::Sleep;
    type Instant = RaftInstant;
    type TimeoutError = <Base as AsyncRuntime>::TimeoutError;
    type Timeout<R, T: Future<Output = R> + OptionalSend> = <Base as AsyncRuntime>::Timeout<R, T>;
    type ThreadLocalRng = <Base as AsyncRuntime>::ThreadLocalRng;
    type Mpsc = <Base as AsyncRuntime>::Mpsc;
    type Watch = <Base as AsyncRuntime>::Watch;
    type Oneshot = <Base as AsyncRuntime>::Oneshot;
    type Mutex<T: OptionalSend + 'static> = <Base as AsyncRuntime>::Mutex<T>;

    fn spawn<T>(future: T) -> Self::JoinHandle<T::Output>
    where
        T: Future + OptionalSend + 'static,
        T::Output: OptionalSend + 'static,
    {
        match PACE.try_with(Arc::clone) {
            Ok(pace) => Base::spawn(PACE.scope(pace, future)),
            Err(_) => Base::spawn(future),
        }
    }

    fn sleep(duration: Duration) -> Self::Sleep {
        Base::sleep(duration)
    }

    fn sleep_until(deadline: RaftInstant) -> Self::Sleep {
        let raft_now = RaftInstant::now();
        if deadline < raft_now + FINEST {
            return Base::sleep_until(deadline);
        }
        let quiet = PACE.try_with(|pace| pace.quiet_for(now())).unwrap_or_default();
        Base::sleep_until(deadline.max(raft_now + quiet))
    }

    fn timeout<R, F: Future<Output = R> + OptionalSend>(
        duration: Duration,
        future: F,
    ) -> Self::Timeout<R, F> {
        // Recognise a vote request by its timeout: no other timeout in openraft equals the minimum election timeout.
        let is_for_a_vote = PACE.try_with(|pace| pace.election_min == duration).unwrap_or(false);
        Base::timeout(if is_for_a_vote { duration + LATE_VOTE_MAX } else { duration }, future)
    }

    fn timeout_at<R, F: Future<Output = R> + OptionalSend>(
        deadline: RaftInstant,
        future: F,
    ) -> Self::Timeout<R, F> {
        Base::timeout_at(deadline, future)
    }

    fn is_panic(join_error: &Self::JoinError) -> bool {
        Base::is_panic(join_error)
    }

    fn thread_rng() -> Self::ThreadLocalRng {
        Base::thread_rng()
    }

    fn new(threads: usize) -> Self {
        Paced(Base::new(threads))
    }

    fn block_on<F, T>(&mut self, future: F) -> T
    where
        F: Future<Output = T>,
    {
        self.0.block_on(future)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ms(ms: u64) -> Duration {
        Duration::from_millis(ms)
    }

    fn pace() -> Arc<Pace> {
        Pace::new(ms(50), ms(150))
    }

    #[test]
    fn follower_is_quiet_until_an_election_could_be_due() {
        let pace = pace();
        let begin = now();
        assert_eq!(pace.quiet_for(begin), ms(0), "nothing was heard");
        locked(&pace.last).heard = Some(begin);
        assert_eq!(pace.quiet_for(begin + ms(40)), ms(110));
        assert_eq!(pace.quiet_for(begin + ms(150)), ms(0));
        assert_eq!(pace.quiet_for(begin + ms(500)), ms(0), "its leader is silent");
    }

    // Regression test: a new leader sent no heartbeat until the sleep that it had begun as a follower had ended.
    #[test]
    fn follower_with_long_timeouts_is_quiet_for_three_heartbeats_only() {
        let (pace, begin) = (Pace::new(ms(50), ms(20_000)), now());
        locked(&pace.last).heard = Some(begin);
        assert_eq!(pace.quiet_for(begin), ms(150));
    }

    #[test]
    fn leader_is_quiet_until_just_behind_its_next_heartbeat() {
        let pace = pace();
        let begin = now();
        locked(&pace.last).sent = Some(begin);
        assert_eq!(pace.quiet_for(begin + ms(20)), ms(31), "a tick that came too early");
        assert_eq!(pace.quiet_for(begin + ms(51)), ms(51), "the tick that sends the next one");
        assert_eq!(pace.quiet_for(begin + ms(99)), ms(51));
        assert_eq!(pace.quiet_for(begin + ms(100)), ms(0), "it has stopped sending");
    }

    // N9
    #[test]
    fn latest_leader_that_was_heard_is_known() {
        let pace = pace();
        let heard = |term, leader| {
            pace.heard_leader(term, leader);
            pace.aside().borrow().heard.map(|heard| (heard.term, heard.leader))
        };
        assert_eq!(heard(3, 1), Some((3, 1)));
        assert_eq!(heard(2, 2), Some((3, 1)), "an earlier leader that does not know it yet");
        assert_eq!(heard(4, 2), Some((4, 2)));
    }

    // N9
    #[test]
    fn silence_is_about_one_term() {
        let pace = pace();
        assert!(pace.may_send(1));
        pace.resign(1);
        assert!(pace.may_send(1), "what the next leader needs still goes to it");
        pace.fall_silent(1);
        assert!(!pace.may_send(1) && pace.may_send(2));
    }

    async fn sleep_under(pace: &Arc<Pace>, wanted: Duration) {
        // Run the ticker in its own task, as openraft does.
        let ticker = async { Paced::spawn(Paced::sleep_until(RaftInstant::now() + wanted)).await };
        pace.drive(ticker).await.expect("a sleep does not panic");
    }

    #[tokio::test]
    async fn ticker_keeps_the_pace_it_was_started_under() {
        let pace = pace();
        let began = now();
        pace.heard();
        sleep_under(&pace, ms(100)).await;
        assert!(began.elapsed() >= ms(140));

        let pace = Pace::new(ms(50), Duration::from_secs(3600));
        pace.heard();
        let short = sleep_under(&pace, Duration::from_micros(1));
        let ended = crate::runtime::until(now() + Duration::from_secs(60), short).await;
        assert!(ended.is_some(), "so short a sleep is not a tick");
    }
}
