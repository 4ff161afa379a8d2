//! Tests the queue of callers that wait to create a value. The queue has a size limit, and is emptied when the
//! value is written. If many waiters expire together, removal takes several log entries; meanwhile they are ignored.
// guarantee: compute-once, bounded-resources

use std::assert_matches;

use holdfast_machine::creators::{self, Command as Creation, Reply as Told};
use holdfast_machine::limits::{CREATORS_EXPIRED_PER_ENTRY_MAX, CREATORS_PER_ITEM_MAX};
use holdfast_machine::{Command, Refusal, Reply, values};

use crate::support::{Cluster, NAMESPACE};

const TTL_MS: u64 = 1000;
const WAIT_MS: u64 = 5000;

impl Cluster {
    /// Creates a cluster like [`Cluster::new`], and adds object 1.
    fn with_object() -> Cluster {
        let mut cluster = Cluster::new();
        let (name, class_name) = ("builder".to_owned(), "Builder".to_owned());
        let namespace = NAMESPACE.to_owned();
        let object = values::Command::GetObjectId { namespace, name, class_name };
        cluster.run(Command::State(object)).expect("it is new");
        cluster
    }

    fn ask(&mut self, name: &str) -> Result<Told, Refusal> {
        let (namespace, name) = (NAMESPACE.to_owned(), name.to_owned());
        let (object, ttl_ms, wait_ms) = (1, TTL_MS, WAIT_MS);
        let ask = Creation::Ask { namespace, object, name, ttl_ms, wait_ms };
        let reply = self.run(Command::Creators(ask))?;
        let Reply::Creators(told) = reply else { panic!("{reply:?}") };
        Ok(told)
    }

    fn create(&mut self, name: &str, token: u64) -> Result<Reply, Refusal> {
        let (namespace, name) = (NAMESPACE.to_owned(), name.to_owned());
        let (object, value, fence, token) = (1, b"made".as_slice().into(), None, Some(token));
        let create = values::Command::Create { namespace, object, name, value, fence, token };
        self.run(Command::State(create))
    }

    /// Lets `callers` callers ask to create the value, and returns their tokens. All but the first have to wait.
    fn line_up(&mut self, name: &str, callers: u64) -> Vec<u64> {
        let mut tokens = Vec::new();
        for nth in 0..callers {
            match (nth, self.ask(name)) {
                (0, Ok(Told::Creating { token, ttl_ms: TTL_MS })) => tokens.push(token),
                (_, Ok(Told::Waiting { token, ahead })) if ahead == nth => tokens.push(token),
                (_, other) => panic!("{nth}: {other:?}"),
            }
        }
        tokens
    }

    fn line(&self, name: &str) -> Vec<u64> {
        creators::callers(&self.state, NAMESPACE, 1, name).expect("no fault")
    }
}

#[test]
fn at_most_1_000_stand_in_line_and_a_value_sends_all_away() {
    let mut cluster = Cluster::with_object();
    let tokens = cluster.line_up("key", CREATORS_PER_ITEM_MAX);
    let (actual, allowed) = (1000, 1000);
    assert_eq!(cluster.ask("key"), Err(Refusal::TooManyCreators { actual, allowed }));
    assert_matches!(cluster.ask("another"), Ok(Told::Creating { .. }));
    cluster.is_sound();

    let rows = cluster.state.len();
    let created = cluster.create("key", tokens[0]);
    assert_matches!(created, Ok(Reply::State(values::Reply::Created { created: true, .. })));
    assert_eq!(cluster.line("key"), []);
    // The write removed two rows per queued caller and one row for the creator, and added the value's row.
    assert_eq!(cluster.state.len(), rows - 2 * 1000 - 1 + 1);
    assert_matches!(cluster.ask("key"), Ok(Told::Exists { .. }));
    cluster.is_sound();
}

#[test]
fn places_that_are_over_together_go_in_bounded_steps_and_count_for_nothing() {
    const LINE: u64 = CREATORS_EXPIRED_PER_ENTRY_MAX / 2;
    let names = ["a", "b", "c", "d"];
    let mut cluster = Cluster::with_object();
    let lines = names.map(|name| cluster.line_up(name, LINE));
    cluster.clock_ms = WAIT_MS;
    // One log entry removes a limited number of expired waiters. Here that is enough to empty two of the four queues.
    cluster.apply(vec![]);
    cluster.is_sound();
    assert_eq!(cluster.state.next_deadline_ms(), Some(TTL_MS), "there is more to clear away");
    for (name, line) in names.iter().zip(&lines) {
        assert_eq!(cluster.line(name), [], "nobody's time is left");
        for token in [line[0], line[1]] {
            assert_eq!(cluster.create(name, token), Err(Refusal::CreationLost { token }));
        }
    }
    cluster.is_sound();
    assert!(cluster.state.next_deadline_ms().is_none_or(|due_ms| due_ms > WAIT_MS), "all is clear");
}

#[test]
fn who_comes_upon_places_that_are_over_is_first() {
    const LINE: u64 = CREATORS_EXPIRED_PER_ENTRY_MAX / 2;
    let mut cluster = Cluster::with_object();
    let lines = ["a", "b", "c", "d", "e"].map(|name| cluster.line_up(name, LINE));
    cluster.clock_ms = WAIT_MS;
    // Each log entry clears two expired queues. The request in that entry then uses a queue that is not yet cleared.
    let token = lines[2][0];
    assert_eq!(cluster.create("c", token), Err(Refusal::CreationLost { token }));
    assert_matches!(cluster.ask("e"), Ok(Told::Creating { .. }));
    assert_eq!(cluster.line("e").len(), 1);
    cluster.is_sound();
}
