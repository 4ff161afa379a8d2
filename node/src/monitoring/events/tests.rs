//! Tests the events that log entries produce, and merging the event lists of several nodes.
// guarantee: status-without-quorum

use holdfast_machine::{
    Command, Entry, LogPosition, Origin, Payload, Reply, Request, changesources, level, moves,
    sessions, values,
};
use holdfast_proto::peer::{Election, FailOver, TakeOver, Unowned};
use holdfast_report::plugin::{MASTER_CLASS, STATUS_KEY};

use super::list::{EVENT_BYTES_MAX, KEPT_MAX};
use super::masters::{GAPS_MAX, HEIRS_MAX, PAUSE_MS_MAX, UNOWNED_MS_MIN};
use super::*;

/// The wall-clock time that corresponds to time 0 on the cluster clock.
const EPOCH: u64 = 1_000_000;
const SHORT_MS: u64 = 2000;
const LONG_MS: u64 = 600_000;

/// A state with a session, and the entries that produced it.
struct Log {
    state: State,
    events: Events,
    entries: Vec<Entry>,
    now_ms: u64,
    seq: u64,
}

fn apply(state: &mut State, entry: &Entry, events: &Events) -> Applied {
    let index = state.header().applied.map_or(0, |at| at.index + 1);
    let applied = state.apply(LogPosition { term: 1, index }, Payload::Batch(entry)).unwrap();
    events.note_entry(&applied, state, Payload::Batch(entry)).unwrap();
    applied
}

fn namespace() -> String {
    "ci".to_owned()
}

impl Log {
    fn new() -> Log {
        let (state, events) = (State::new(), Events::default());
        let mut log = Log { state, events, entries: Vec::new(), now_ms: 0, seq: 0 };
        let command = Command::Session(sessions::Command::Open { idle_ms: LONG_MS });
        log.append(vec![Request { origin: None, command }]);
        for level in level::FIRST + 1..=level::KNOWN {
            log.append(vec![Request::raise(level, 0)]);
        }
        log
    }

    fn append(&mut self, requests: Vec<Request>) -> Applied {
        self.entries.push(Entry { clock_ms: self.now_ms, wall_ms: EPOCH + self.now_ms, requests });
        apply(&mut self.state, self.entries.last().unwrap(), &self.events)
    }

    fn tick(&mut self, now_ms: u64) {
        self.now_ms = now_ms;
        self.append(Vec::new());
    }

    fn run(&mut self, command: Command) -> Reply {
        self.seq += 1;
        let origin =
            Origin { session: 1, seq: self.seq, first_incomplete: self.seq, resent: false };
        let mut applied = self.append(vec![Request { origin: Some(origin), command }]);
        applied.responses.remove(0).outcome.unwrap()
    }

    /// Opens a lease for the master `name`, and returns the lease id.
    fn master(&mut self, name: &str, ttl_ms: u64) -> u64 {
        let (namespace, name, instance) = (namespace(), name.to_owned(), [0; 32]);
        let open = holdfast_machine::masters::Command::OpenLease {
            namespace,
            name,
            instance,
            ttl_ms,
            grace_ms: 0,
        };
        self.run(Command::Masters(open));
        self.state.header().revision
    }

    /// Creates a change source and returns its id. Each lease in `leases` either owns the source or waits for it.
    fn source(&mut self, name: &str, leases: &[u64]) -> i64 {
        let find = changesources::Command::FindId { namespace: namespace(), name: name.to_owned() };
        let Reply::ChangeSources(changesources::Reply::Id(changesource)) =
            self.run(Command::ChangeSources(find))
        else {
            panic!("no id")
        };
        for lease in leases.iter().copied() {
            let wait =
                changesources::Command::Await { namespace: namespace(), changesource, lease };
            self.run(Command::ChangeSources(wait));
        }
        changesource
    }

    fn unset(&mut self, changesource: i64) {
        let unset = changesources::Command::SetMaster {
            namespace: namespace(),
            changesource,
            master: None,
        };
        self.run(Command::ChangeSources(unset));
    }

    /// The fencing token of a change source's owner.
    fn token(&self, changesource: i64) -> u64 {
        changesources::get(&self.state, "ci", changesource)
            .unwrap()
            .unwrap()
            .claimant
            .unwrap()
            .token
    }

    fn release(&mut self, changesource: i64) {
        let token = self.token(changesource);
        self.run(Command::ChangeSources(changesources::Command::Release {
            namespace: namespace(),
            changesource,
            token,
        }));
    }

    /// Confirms the claim of `lease`, so that a move waits for it.
    fn answer(&mut self, changesource: i64, lease: u64, has_killed: bool) {
        let token = self.token(changesource);
        self.run(Command::Moves(moves::Command::Answer {
            namespace: namespace(),
            changesource,
            lease,
            token,
            has_killed,
        }));
    }

    fn begin_move(&mut self, changesource: i64, lease: u64, wait_ms: u64) {
        self.run(Command::Moves(moves::Command::Begin {
            namespace: namespace(),
            changesource,
            lease,
            wait_ms,
        }));
    }

    fn expire(&mut self, name: &str) {
        let master = holdfast_machine::masters::find(&self.state, "ci", name).unwrap().unwrap();
        self.run(Command::Masters(holdfast_machine::masters::Command::SetState {
            namespace: namespace(),
            master,
            active: false,
        }));
    }

    fn store(&mut self, class: &str, value: &str) {
        let (name, class_name) = ("b".to_owned(), class.to_owned());
        self.run(Command::State(values::Command::GetObjectId {
            namespace: namespace(),
            name,
            class_name,
        }));
        let object = values::object_id(&self.state, "ci", "b", class).unwrap().unwrap();
        self.run(Command::State(values::Command::Set {
            namespace: namespace(),
            object,
            name: STATUS_KEY.to_owned(),
            value: value.as_bytes().into(),
            if_revision: None,
            fence: None,
            noted_revision: None,
        }));
    }

    /// Formats each recorded failover as one line, oldest first.
    fn told(&self) -> Vec<String> {
        let tell = |event: Event| {
            let Some(What::FailOver(moved)) = event.what else { panic!("{event:?}") };
            let how = match Cause::of(&moved) {
                Cause::Handover => "gave",
                Cause::Failover => "lost",
                Cause::ForcedMove => "had to give",
            };
            let FailOver { from, to, sources, took_ms, .. } = moved;
            let (to, others) = (to.join(","), if moved.to_others { ",…" } else { "" });
            format!(
                "{}: {from} {how} {sources} to {to}{others} in {took_ms}",
                event.at_unix_ms - EPOCH
            )
        };
        self.events.all().0.into_iter().rev().map(tell).collect()
    }

    /// Simulates a restart with the first `stored` entries already applied. Returns the events from replaying the rest.
    fn replayed(&self, stored: usize) -> Vec<Event> {
        let (mut state, before, after) = (State::new(), Events::default(), Events::default());
        for (index, entry) in self.entries.iter().enumerate() {
            apply(&mut state, entry, if index < stored { &before } else { &after });
        }
        after.all().0
    }
}

#[test]
fn a_lapsed_master_is_one_event_from_its_last_renewal_to_the_last_grant() {
    let mut log = Log::new();
    let (a, b) = (log.master("a", SHORT_MS), log.master("b", LONG_MS));
    for source in 0..300 {
        log.source(&source.to_string(), &[a, b]);
    }
    log.now_ms = 500;
    let renew = holdfast_machine::masters::Command::KeepAlive { namespace: namespace(), lease: a };
    log.run(Command::Masters(renew));
    log.tick(2500);
    let (half, _) = log.events.all();
    assert_eq!(log.told(), ["2500: a lost 256 to b in 2000"], "an entry grants no more");
    log.tick(2502);
    assert_eq!(log.told(), ["2502: a lost 300 to b in 2002"]);

    let whole = log.events.all();
    for other in [half, log.replayed(0), log.replayed(log.entries.len() - 1)] {
        log.events.merge(other);
        assert_eq!(log.events.all(), whole);
    }
    assert_eq!(log.replayed(0), whole.0);
}

#[test]
fn commands_hand_over_and_a_new_start_is_a_failure() {
    let mut log = Log::new();
    let [a, b, c] = ["a", "b", "c"].map(|name| log.master(name, LONG_MS));
    let sources = ["one", "two", "three"].map(|name| log.source(name, &[a, b, c]));
    for (source, now_ms) in sources.into_iter().zip([0, PAUSE_MS_MAX, 2 * PAUSE_MS_MAX + 1]) {
        log.now_ms = now_ms;
        log.release(source);
    }
    log.now_ms = 20_000;
    let close = holdfast_machine::masters::Command::CloseLease { namespace: namespace(), lease: b };
    log.run(Command::Masters(close));
    log.now_ms = 30_000;
    let c = log.master("c", LONG_MS);
    log.now_ms = 30_400;
    log.source("one", &[c]);
    log.source("two", &[a]);
    let expected = [
        "5000: a gave 2 to b in 0",
        "10001: a gave 1 to b in 0",
        "20000: b gave 3 to c in 0",
        "30400: c lost 1 to a in 400",
    ];
    assert_eq!(log.told(), expected);
}

#[test]
fn a_master_that_reports_a_failure_fails_over_from_its_last_sign_of_work() {
    let mut log = Log::new();
    let [a, b, c, d] = ["a", "b", "c", "d"].map(|name| log.master(name, LONG_MS));
    log.source("one", &[a, b, c, d]);
    log.now_ms = 70_000;
    for (lease, idle_ms) in [(a, Some(60_000)), (b, None), (c, Some(u64::MAX))] {
        let end = holdfast_machine::masters::Command::RevokeLease {
            namespace: namespace(),
            lease,
            idle_ms,
        };
        log.run(Command::Masters(end));
        log.now_ms += 1;
    }
    let expected = [
        "70000: a lost 1 to b in 60000",
        "70001: b gave 1 to c in 0",
        "70002: c lost 1 to d in 1070002",
    ];
    assert_eq!(log.told(), expected);
}

/// The events after `act`. It begins at 8 s, when `a` owns a source that `b` waits for, and last renewed at 1 s.
fn told_after(act: impl Fn(&mut Log, i64, [u64; 2])) -> Vec<String> {
    let mut log = Log::new();
    let [a, b] = ["a", "b"].map(|name| log.master(name, LONG_MS));
    let source = log.source("one", &[a, b]);
    log.answer(source, a, false);
    log.now_ms = 1000;
    log.run(Command::Masters(holdfast_machine::masters::Command::KeepAlive {
        namespace: namespace(),
        lease: a,
    }));
    log.now_ms = 8000;
    act(&mut log, source, [a, b]);
    assert_eq!(log.replayed(log.entries.len() - 1), log.events.all().0);
    log.told()
}

#[test]
fn an_expired_master_fails_over_from_its_last_renewal() {
    assert_eq!(told_after(|log, _, _| log.expire("a")), ["8000: a lost 1 to b in 7000"]);
}

#[test]
fn a_forced_move_counts_from_the_last_renewal() {
    let forced = ["8000: a had to give 1 to b in 7000"];
    assert_eq!(told_after(|log, source, [_, b]| log.begin_move(source, b, 0)), forced);
    assert_eq!(told_after(|log, source, _| log.unset(source)), forced);
}

#[test]
fn a_move_is_forced_once_its_deadline_has_passed_without_a_word_from_the_owner() {
    let released = |after_ms, has_killed| {
        told_after(|log, source, [a, b]| {
            log.begin_move(source, b, 500);
            log.now_ms += after_ms;
            log.answer(source, a, has_killed);
            log.release(source);
        })
    };
    assert_eq!(released(499, false), ["8499: a gave 1 to b in 0"]);
    assert_eq!(released(500, false), ["8500: a had to give 1 to b in 7500"]);
    assert_eq!(released(500, true), ["8500: a gave 1 to b in 0"]);
}

#[test]
fn a_claim_without_a_lease_is_handed_over() {
    let acts: [fn(&mut Log, i64, u64); 3] = [
        |log, _, _| log.expire("a"),
        |log, source, _| log.unset(source),
        |log, source, b| log.begin_move(source, b, 0),
    ];
    for act in acts {
        let mut log = Log::new();
        let (_, b) = (log.master("a", SHORT_MS), log.master("b", LONG_MS));
        log.tick(8000);
        let changesource = log.source("one", &[]);
        log.run(Command::ChangeSources(changesources::Command::SetMaster {
            namespace: namespace(),
            changesource,
            master: Some(1),
        }));
        log.source("one", &[b]);
        act(&mut log, changesource, b);
        assert_eq!(log.told(), ["8000: a gave 1 to b in 0"]);
    }
}

#[test]
fn a_request_that_finds_the_lease_lapsed_does_not_make_it_a_handover() {
    let mut log = Log::new();
    let (a, b) = (log.master("a", SHORT_MS), log.master("b", LONG_MS));
    let source = log.source("one", &[a]);
    log.now_ms = SHORT_MS;
    log.unset(source);
    log.source("one", &[b]);
    assert_eq!(log.told(), ["2000: a lost 1 to b in 2000"]);
}

#[test]
fn the_best_informed_record_of_a_change_of_owner_wins() {
    let record = |planned, forced| {
        vec![event(1, "ci", What::FailOver(FailOver { planned, forced, ..FailOver::default() }))]
    };
    for [better, worse] in
        [record(false, true), record(false, false), record(true, false)].array_windows()
    {
        assert_eq!(list::merged(better, worse.clone()), *better);
        assert_eq!(list::merged(worse, better.clone()), *better);
    }
}

#[test]
fn a_grant_in_the_midst_of_a_failover_is_no_part_of_it() {
    let mut log = Log::new();
    let (x, y) = (log.master("x", SHORT_MS), log.master("y", LONG_MS));
    let names = || (0..GAPS_MAX + 2).map(|nth| nth.to_string());
    names().for_each(|name| _ = log.source(&name, &[x]));
    log.tick(SHORT_MS);
    let mut claim = |name: &str| {
        log.source(name, &[y]);
        log.state.header().revision
    };
    let fences = Vec::from_iter(names().map(|it| [claim(&it), claim(&format!("new {it}"))]));
    let Some(What::FailOver(moved)) = &log.events.all().0[0].what else { panic!("no failover") };
    assert_eq!(moved.gaps.len(), GAPS_MAX);
    for (nth, pair) in fences.into_iter().enumerate() {
        assert_eq!(pair.map(|fence| has_granted(moved, fence)), [nth != GAPS_MAX, false], "{nth}");
    }
}

#[test]
fn an_event_names_only_the_first_heirs() {
    let mut log = Log::new();
    let a = log.master("a", LONG_MS);
    for heir in 0..=HEIRS_MAX {
        let lease = log.master(&heir.to_string(), LONG_MS);
        let source = log.source(&heir.to_string(), &[a, lease]);
        assert!(log.told().iter().all(|told| !told.contains('…')));
        log.release(source);
    }
    assert_eq!(log.told(), ["0: a gave 6 to 0,1,2,3,4,… in 0"]);
}

#[test]
fn a_take_over_in_a_shared_database_is_noted_once_and_outlasts_its_record() {
    let mut log = Log::new();
    log.master("a", SHORT_MS);
    log.tick(6400);
    let record = r#"{"takeover": {"from": "a", "at": 1006, "what": "claims"}}"#;
    log.store("Other", record);
    assert_eq!(log.events.all().0, []);
    log.store(MASTER_CLASS, record);
    let first = log.events.all();
    let (from, by) = ("a".to_owned(), "b".to_owned());
    let taken =
        TakeOver { from, by, builds: false, took_ms: Some(6400), recorded_unix_ms: EPOCH + 6000 };
    let what = Some(What::TakeOver(taken));
    assert_eq!(first.0, [Event { at_unix_ms: EPOCH + 6400, namespace: namespace(), what }]);

    log.now_ms = 60_000;
    log.store(MASTER_CLASS, &format!("{record} "));
    let late = log.replayed(log.entries.len() - 1);
    assert_eq!(late[0].at_unix_ms, EPOCH + 6000);
    log.events.merge(late);
    log.store(MASTER_CLASS, "not JSON");
    assert_eq!(log.events.all(), first);
}

#[test]
fn a_source_in_a_crash_loop_counts_once() {
    let mut log = Log::new();
    let mut owner = log.master("a", LONG_MS);
    log.source("one", &[owner]);
    for (next, failed) in [("b", "a"), ("a", "b")].into_iter().cycle().take(7) {
        owner = log.master(next, LONG_MS);
        log.source("one", &[owner]);
        log.now_ms += 500;
        log.expire(failed);
    }
    let counts = log.events.all().0.into_iter().map(|event| match event.what {
        Some(What::FailOver(it)) => (it.from, it.sources, it.repeats),
        other => panic!("{other:?}"),
    });
    assert_eq!(Vec::from_iter(counts), [("a".to_owned(), 1, 3), ("b".to_owned(), 1, 2)]);
}

#[test]
fn time_without_an_owner_is_an_event() {
    let mut log = Log::new();
    let (a, b) = (log.master("a", LONG_MS), log.master("b", LONG_MS));
    log.source("alone", &[a]);
    log.source("spared", &[a, b]);
    log.expire("a");
    let unowned = |log: &Log, after_ms| {
        log.events.note_unowned(EPOCH + after_ms);
        let told = log.events.all().0.into_iter().filter_map(|event| {
            let Some(What::Unowned(Unowned { from, sources, first_source, .. })) = event.what
            else {
                return None;
            };
            Some(format!("{from} left {sources}: {first_source}"))
        });
        told.collect::<String>()
    };
    assert_eq!(unowned(&log, UNOWNED_MS_MIN - 1), "");
    assert_eq!(unowned(&log, UNOWNED_MS_MIN), "a left 1: alone");
    log.now_ms = 60_000;
    let again = log.master("a", LONG_MS);
    log.source("alone", &[again]);
    let Some(What::FailOver(back)) = &log.events.all().0[0].what else { panic!("no return") };
    assert_eq!((&back.to, back.took_ms), (&vec!["a".to_owned()], 60_000));
}

#[test]
fn only_the_node_that_was_cut_off_is_back() {
    let saw = |node_id, seen_by| {
        let silent = Presence { node_id, seen_by, silent_ms: 0 };
        let back = Presence { silent_ms: 9000, ..silent };
        vec![
            event(19_000 + seen_by, "", What::Back(back)),
            event(10_000 + seen_by, "", What::Silent(silent)),
        ]
    };
    let (of_leader, of_n3) = (saw(3, 0), [saw(1, 3), saw(2, 3)].concat());
    assert_eq!(list::merged(&of_leader, of_n3.clone()), of_leader);
    assert_eq!(list::merged(&of_n3, of_leader.clone()), of_leader);
    assert_eq!(list::merged(&[], of_n3).len(), 4, "without a quorum, nothing contradicts n3");
}

fn event(at_unix_ms: u64, namespace: &str, what: What) -> Event {
    Event { at_unix_ms, namespace: namespace.to_owned(), what: Some(what) }
}

#[test]
fn the_records_of_several_nodes_make_one_event_each_in_any_order() {
    let elected = |at, leaderless_ms, measured_by_leader| {
        event(
            at,
            "",
            What::Election(Election { term: 2, leader_id: 1, leaderless_ms, measured_by_leader }),
        )
    };
    let n3 = Presence { node_id: 3, ..Presence::default() };
    let [silent, back] = [What::Silent(n3), What::Back(n3)];
    let best = [
        event(40, "", silent.clone()),
        event(30, "", back.clone()),
        event(20, "", silent.clone()),
        event(10, "", What::Joined(3)),
        elected(3, Some(9), true),
    ];
    let worse = [
        event(31, "", back),
        event(21, "", silent),
        event(11, "", What::Joined(3)),
        elected(2, Some(8), false),
        elected(1, None, true),
        Event::default(),
    ];
    for (first, second) in [(&best[..], &worse[..]), (&worse, &best)] {
        let events = Events::default();
        events.merge(first.to_vec());
        events.merge(second.to_vec());
        assert_eq!(events.all().0, best);
    }
}

#[test]
fn a_flood_pushes_out_only_events_of_its_own_kind_and_namespace() {
    let moved = |at, namespace, planned| {
        let moved =
            FailOver { planned, first_revision: at, last_revision: at, ..FailOver::default() };
        event(at, namespace, What::FailOver(moved))
    };
    let (events, kept) = (Events::default(), KEPT_MAX as u64);
    let quiet = [moved(3, "quiet", true), moved(2, "loud", false), event(1, "", What::Left(3))];
    events.merge(quiet.to_vec());
    events.merge((11..10 + kept).map(|at| moved(at, "loud", true)).collect());
    let (full, version) = events.all();
    assert_eq!(full.len(), KEPT_MAX + 2);
    events.merge(vec![moved(100, "loud", true)]);
    let (after, _) = events.all();
    assert_eq!((after.len(), &after[KEPT_MAX - 1..]), (KEPT_MAX + 2, &quiet[..]));
    events.merge(full);
    assert_eq!(events.all(), (after, version + 1), "an event that was dropped is no news");
}

#[test]
fn an_event_above_the_size_limit_is_dropped() {
    let left = |id, bytes| event(1, &"n".repeat(bytes), What::Left(id));
    let (largest, events) = (left(1, EVENT_BYTES_MAX - 7), Events::default());
    assert_eq!(prost::Message::encoded_len(&largest), EVENT_BYTES_MAX);
    events.merge(vec![largest.clone(), left(2, EVENT_BYTES_MAX - 6)]);
    assert!(events.all().0 == [largest]);
}
