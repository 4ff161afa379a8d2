//! openraft on the runtime, without looking at its timers for nothing.
//!
//! openraft wakes its core five times in a heartbeat, to see whether a heartbeat is due or an
//! election. Those 100 wakes a second were most of what an idle node used. But a leader that has
//! just sent heartbeats has nothing to do until the next ones, and a follower that hears its leader
//! cannot come to elect before the shortest election time-out has passed from there. So the ticker's
//! sleep is made longer by what is certain when it begins; else openraft's own rhythm stays.
//!
//! openraft names its runtime as a type and hands it no configuration: the [`Pace`] of a node
//! travels with the tasks that openraft spawns. Only the ticker sleeps to an instant that is more
//! than a moment away.
//!
//! The core of openraft waits for the disk when it saves a vote, and says nothing meanwhile. So the
//! pace also knows what the core may not know yet: who was heard to lead, and which lead this node has
//! given up ([`Aside`]).

use std::future::Future;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use openraft::{AsyncRuntime, Instant as _, OptionalSend};

use super::{Base, Instant, locked, now, watch};

type RaftInstant = <Base as AsyncRuntime>::Instant;

/// Timers are no finer; whoever sleeps for less is not the ticker.
const FINEST: Duration = Duration::from_millis(1);

/// How much later than the shortest election timeout the answer to a vote still counts: enough for a new connection
/// at the longest distance. Nothing waits for a vote that does not come.
pub(crate) const LATE_VOTE_MAX: Duration = Duration::from_secs(3);

tokio::task_local! {
    static PACE: Arc<Pace>;
}

/// The rhythm of one node: what it sent and heard last.
#[derive(Debug)]
pub(crate) struct Pace {
    heartbeat: Duration,
    election_min: Duration,
    last: Mutex<Last>,
    aside: watch::Sender<Aside>,
}

/// What is known of the lead whether or not the core of openraft knows it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Aside {
    /// The latest leader that was heard, if any was.
    pub(crate) heard: Option<Heard>,
    /// This node has given up the lead of this term, and will not have it back; 0 for none.
    pub(crate) resigned: u64,
    /// As leader of this term the node sends nothing any more; 0 for none.
    pub(crate) silent: u64,
}

/// A leader that was heard.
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
    /// `heartbeat`: how often a leader shows life; `election_min`: for how long no follower that
    /// heard it elects.
    pub(crate) fn new(heartbeat: Duration, election_min: Duration) -> Arc<Pace> {
        let aside = watch::channel(Aside::default()).0;
        Arc::new(Pace { heartbeat, election_min, last: Mutex::default(), aside })
    }

    /// Runs what starts openraft, so that its ticker keeps this pace.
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

    /// Notes who leads in a term, as its own appends say.
    pub(crate) fn heard_leader(&self, term: u64, leader: u64) {
        self.aside.send_if_modified(|aside| {
            let is_news = aside.heard.is_none_or(|before| before.term < term);
            if is_news {
                aside.heard = Some(Heard { term, leader });
            }
            is_news
        });
    }

    /// Gives up the lead of a term, whatever the core of openraft says from now on.
    pub(crate) fn resign(&self, term: u64) {
        self.aside.send_if_modified(|aside| std::mem::replace(&mut aside.resigned, term) != term);
    }

    /// Sends no appends of a term any more, so that others elect.
    pub(crate) fn fall_silent(&self, term: u64) {
        self.aside.send_if_modified(|aside| std::mem::replace(&mut aside.silent, term) != term);
    }

    /// Whether this node may send appends as leader of a term.
    pub(crate) fn may_send(&self, term: u64) -> bool {
        self.aside.borrow().silent != term
    }

    /// Follows what is known besides the core of openraft.
    pub(crate) fn aside(&self) -> watch::Receiver<Aside> {
        self.aside.subscribe()
    }

    /// How long ago a leader was heard; none if that was never.
    pub(crate) fn silence(&self) -> Option<Duration> {
        locked(&self.last).heard.map(|heard| heard.elapsed())
    }

    /// For how long from `now` on it is certain that no timer is due.
    fn quiet_for(&self, now: Instant) -> Duration {
        let last = locked(&self.last);
        let since = |at: Instant| now.saturating_duration_since(at);
        let until_heartbeat = last.sent.map(|sent| match since(sent) {
            early if early < self.heartbeat => self.heartbeat + FINEST - early,
            // The tick that sends the next one comes by here before it is sent.
            due if due < 2 * self.heartbeat => self.heartbeat + FINEST,
            _ => Duration::ZERO,
        });
        // A follower can be handed the lead at any moment, and must then begin to send heartbeats.
        let longest = self.election_min.min(3 * self.heartbeat);
        let until_election = last.heard.map(|heard| longest.saturating_sub(since(heard)));
        until_heartbeat.max(until_election).unwrap_or_default()
    }
}

/// The runtime, except for the ticker's sleep and the timeout of votes under a [`Pace`].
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
        // openraft gives the calls of an election, and no others, exactly the shortest election timeout.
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

    // A new leader sent no heartbeat for the rest of the election timeout that it had begun as a follower.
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
        // In a task of its own, as openraft starts it.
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
