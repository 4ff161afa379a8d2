//! Tests that below feature level 4, locks produce the same replies, revisions and rows as in release 0.2.0. Otherwise
//! the digests would differ in a cluster that runs both releases.

use holdfast_machine::locks::{self, Slots};
use holdfast_machine::{
    Command, Entry, LogPosition, Origin, Payload, Reply, Request, State, level, masters, sessions,
};

use crate::replay::random::Random;

/// The hash that this test computes when it runs against the state machine of release 0.2.0.
const FROZEN: &str = "311fd96f502faa3edc7bda9a9d1ec6f23249f6609117fc4ff2350ab893c7f48a";

const HISTORIES: u64 = 40;
const ENTRIES: u64 = 60;

// guarantee: lock-slots, fenced-locks
#[test]
fn locks_below_level_4_behave_as_released() {
    let mut hasher = blake3::Hasher::new();
    for seed in 0..HISTORIES {
        History::new(seed).run(&mut hasher);
    }
    assert_eq!(hasher.finalize().to_hex().as_str(), FROZEN);
}

struct History {
    random: Random,
    state: State,
    /// Each lease that was opened, with its namespace.
    leases: Vec<(u64, String)>,
}

impl History {
    fn new(seed: u64) -> History {
        History { random: Random::new(seed), state: State::new(), leases: Vec::new() }
    }

    fn run(mut self, hasher: &mut blake3::Hasher) {
        let open = Command::Session(sessions::Command::Open { idle_ms: 60_000 });
        let mut requests = vec![Request { origin: None, command: open }];
        requests.extend((2..=level::LOCKS).map(|to| Request::raise(to, 1)));
        let (mut clock_ms, mut seq) = (0, 0);
        for index in 0..ENTRIES {
            let entry = Entry { clock_ms, wall_ms: clock_ms + 7, requests };
            self.apply(index, &entry, hasher);
            // Sometimes jump far ahead, so that more leases expire than one log entry can remove.
            clock_ms += self.random.below(50) + if self.random.one_in(25) { 1500 } else { 0 };
            requests = Vec::new();
            for _ in 0..self.random.below(40) {
                seq += 1;
                let origin = Some(Origin { session: 1, seq, first_incomplete: seq, resent: false });
                requests.push(Request { origin, command: self.command() });
            }
        }
        assert_eq!(self.state.header().level, level::LOCKS);
        assert!(self.leases.len() > 100, "the session works");
    }

    fn apply(&mut self, index: u64, entry: &Entry, hasher: &mut blake3::Hasher) {
        let at = LogPosition { term: 1, index };
        let applied = self.state.apply(at, Payload::Batch(entry)).expect("no fault");
        for (request, response) in entry.requests.iter().zip(&applied.responses) {
            hasher.update(&response.encode().expect("it is short"));
            if let Command::Locks(locks::Command::OpenLease { namespace, .. }) = &request.command
                && let Ok(Reply::Locks(locks::Reply::Lease { lease })) = response.outcome
            {
                self.leases.push((lease, namespace.clone()));
            }
        }
        // The header includes the revision and the digest of all rows.
        hasher.update(&self.state.header_row().1);
    }

    fn command(&mut self) -> Command {
        let random = &mut self.random;
        let recent = &self.leases[self.leases.len().saturating_sub(30)..];
        let Some((lease, namespace)) = random.pick(recent).cloned().filter(|_| !random.one_in(4))
        else {
            let namespace = if random.one_in(4) { "other" } else { "default" }.to_owned();
            let ttl_ms = 500 + random.below(1500);
            return Command::Locks(locks::Command::OpenLease { namespace, ttl_ms, grace_ms: 0 });
        };
        let count = 1 + random.below(3);
        let name = format!("lock-{count}");
        Command::Locks(match random.below(10) {
            0 => return Command::Masters(masters::Command::CloseLease { namespace, lease }),
            1 => locks::Command::StopWaiting { namespace, name, lease },
            // When sent to the wrong namespace, the command may affect another lease that has the same ticket.
            2 => locks::Command::StopWaiting { namespace: "default".to_owned(), name, lease },
            3..6 => {
                let lock = locks::get(&self.state, &namespace, &name).expect("no fault");
                let token = lock.and_then(|lock| Some(random.pick(&lock.holders)?.token));
                locks::Command::Release { namespace, name, token: token.unwrap_or(1) }
            }
            _ => {
                let slots = Slots::Count(count + u64::from(random.one_in(30)));
                let first_lease = if random.one_in(5) { 1 } else { 0 };
                let waits = !random.one_in(5);
                locks::Command::Acquire { namespace, name, slots, lease, waits, first_lease }
            }
        })
    }
}
