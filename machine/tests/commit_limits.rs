//! Tests commits of values at their limits, and with one step or byte too many.
// guarantee: bounded-resources, state-commits

use holdfast_machine::commits::{self, Action, Failed, Object, Step};
use holdfast_machine::keyed::{self, CommitOutcome, FAILED_NAMED_MAX, Grant, Key, Outcome};
use holdfast_machine::limits::{
    COMMIT_ADDS_MAX, COMMIT_BYTES_MAX, COMMIT_STEPS_MAX, DECODE_ITEMS_MAX, ENTRY_BYTES_MAX,
    FENCES_MAX, LIFETIME_MS_MAX, NAME_BYTES_MAX, VALUE_BYTES_MAX,
};
use holdfast_machine::{
    Command, Entry, Field, Origin, Purpose, Refusal, Reply, Request, Response, fences,
};

use crate::support::{Cluster, NAMESPACE};

pub(crate) fn step(object: &str, class_name: &str, name: &str, action: Action) -> Step {
    let object = Object::Named { name: object.to_owned(), class_name: class_name.to_owned() };
    Step { object, name: name.to_owned(), action }
}

fn fences_max() -> usize {
    FENCES_MAX.try_into().expect("it is small")
}

pub(crate) fn put(bytes: usize) -> Action {
    Action::Put { value: vec![7; bytes].into(), expire_ms: None }
}

pub(crate) fn commit(steps: impl IntoIterator<Item = Step>) -> commits::Command {
    commits::Command { namespace: NAMESPACE.to_owned(), steps: steps.into_iter().collect() }
}

/// A step whose three names are all as long as they may be.
fn longest(nth: usize, action: Action) -> Step {
    let name = format!("{nth:0NAME_BYTES_MAX$}");
    step(&name, &name, &name, action)
}

/// As many steps as there may be, with the longest names and lifetimes, and `more` bytes above the limit.
fn largest(more: usize) -> commits::Command {
    let bytes = COMMIT_BYTES_MAX / COMMIT_STEPS_MAX - 3 * NAME_BYTES_MAX;
    commit((0..COMMIT_STEPS_MAX).map(|nth| {
        let value = vec![7; bytes + if nth == 0 { more } else { 0 }].into();
        longest(nth, Action::Put { value, expire_ms: Some(LIFETIME_MS_MAX) })
    }))
}

pub(crate) fn keyed(grants: Vec<Grant>, commit: commits::Command) -> Request {
    let key = Key::Named { hash: u64::MAX, request: [255; 16] };
    let write = keyed::Write::Commit(keyed::Commit { grants, commit });
    Request { origin: None, command: Command::Keyed(keyed::Command { key, owner: None, write }) }
}

fn run(cluster: &mut Cluster, commit: commits::Command) -> Result<Vec<Failed>, Refusal> {
    let reply = cluster.run(Command::Commit(commit))?;
    let Reply::Commit(commits::Reply { failed, .. }) = reply else { panic!("{reply:?}") };
    Ok(failed)
}

fn too_large(field: Field, allowed: usize) -> Result<Vec<Failed>, Refusal> {
    let allowed = allowed as u64;
    Err(Refusal::TransactionTooLarge { field, actual: allowed + 1, allowed })
}

#[test]
fn as_many_steps_and_bytes_as_there_may_be_and_one_more() {
    let mut cluster = Cluster::new();
    let many = commit((0..=COMMIT_STEPS_MAX).map(|nth| longest(nth, Action::Delete)));
    assert_eq!(run(&mut cluster, many), too_large(Field::Steps, COMMIT_STEPS_MAX));
    assert_eq!(run(&mut cluster, largest(1)), too_large(Field::Bytes, COMMIT_BYTES_MAX));
    let value = |bytes| commit([step("o", "c", "k", put(bytes))]);
    let (actual, allowed) = (VALUE_BYTES_MAX as u64 + 1, VALUE_BYTES_MAX as u64);
    let refusal = Err(Refusal::ValueTooLarge { actual, allowed });
    assert_eq!(run(&mut cluster, value(VALUE_BYTES_MAX + 1)), refusal);
    assert_eq!(cluster.state.header().revision, 1, "nothing was written");

    let request = Request { origin: None, command: Command::Commit(largest(0)) };
    let (growth, before) = (cluster.state.growth(&request), cluster.state.bytes());
    assert_eq!(run(&mut cluster, largest(0)), Ok(vec![]));
    let grown = cluster.state.bytes() - before;
    assert!((COMMIT_BYTES_MAX as u64..=growth).contains(&grown), "{grown} of {growth}");
    assert_eq!(run(&mut cluster, value(VALUE_BYTES_MAX)), Ok(vec![]));
    assert_eq!(cluster.state.header().revision, 3);
    cluster.is_sound();
}

#[test]
fn as_many_adds_as_there_may_be_and_one_more() {
    let mut cluster = Cluster::new();
    let add = Action::Add { number: i64::MIN, expire_ms: Some(LIFETIME_MS_MAX) };
    let adds = |count| commit((0..count).map(|nth| longest(nth, add.clone())));
    assert_eq!(
        run(&mut cluster, adds(COMMIT_ADDS_MAX + 1)),
        too_large(Field::Adds, COMMIT_ADDS_MAX)
    );
    let request = keyed(vec![], adds(COMMIT_ADDS_MAX));
    assert_eq!([keyed(vec![], commit([])).level(), request.level()], [7, 8]);
    assert!(request.encode().is_ok_and(|bytes| bytes.len() <= request.encoded_len_hint()));
    let (growth, before) = (cluster.state.growth(&request), cluster.state.bytes());
    let reply = commits::Reply { failed: vec![], sums: vec![i64::MIN; COMMIT_ADDS_MAX] };
    assert_eq!(cluster.run(Command::Commit(adds(COMMIT_ADDS_MAX))), Ok(Reply::Commit(reply)));
    assert!(cluster.state.bytes() - before <= growth);
    assert_eq!(cluster.state.growth(&request), 0, "an add that fails, or keeps the length");
}

#[test]
fn the_largest_commit_with_all_its_fences_fits_into_a_forward_and_an_entry() {
    let name = "n".repeat(NAME_BYTES_MAX);
    let commit = commits::Command { namespace: name.clone(), ..largest(0) };
    let fences = vec![fences::Fence::Lock { name: name.clone(), token: u64::MAX }; fences_max()];
    let fenced = fences::Command { fences, write: fences::Write::Commit(commit.clone()) };
    let (session, seq) = (u64::MAX, u64::MAX);
    let origin = Some(Origin { session, seq, first_incomplete: seq, resent: true });
    let grants = vec![Grant::Claim(name, u64::MAX); fences_max()];
    for request in [Request { origin, command: Command::Fences(fenced) }, keyed(grants, commit)] {
        assert_eq!(request.validate(), Ok(()));
        let forwarded = request.encode().expect("the leader decodes it");
        assert!(forwarded.len() <= request.encoded_len_hint());
        assert!(Request::decode(&forwarded).is_ok_and(|decoded| decoded == request));
        let entry = Entry { clock_ms: u64::MAX, wall_ms: u64::MAX, requests: vec![request] };
        let bytes = entry.encode().expect("peers decode it").len();
        assert!(bytes <= ENTRY_BYTES_MAX, "an entry of {bytes} bytes");
    }
}

#[test]
fn too_many_grants_are_refused_and_far_too_many_steps_are_not_decoded() {
    let grants = vec![Grant::Lock("l".to_owned(), 1); fences_max() + 1];
    let refusal = keyed(grants, commit([])).validate().expect_err("one too many");
    assert_eq!(refusal.to_string(), "fences is 65; it must be 0 to 64");
    let steps = vec![step("", "", "", Action::Delete); DECODE_ITEMS_MAX + 1];
    let request = Request { origin: None, command: Command::Commit(commit(steps)) };
    assert!(Request::decode(&request.encode().expect("it is short")).is_err());
}

// A session stores the outcome, and one that is too large would stop every node.
#[test]
fn the_outcome_of_as_many_failures_as_there_may_be_can_be_stored() {
    let mut cluster = Cluster::new();
    let all =
        |action: Action| commit((0..COMMIT_STEPS_MAX).map(|nth| longest(nth, action.clone())));
    assert_eq!(run(&mut cluster, all(put(0))), Ok(vec![]));
    let failed = run(&mut cluster, all(Action::Expect(0))).expect("a failure is no refusal");
    let expected = (0..).map(|nth| Failed { nth, mod_revision: 2 }).take(COMMIT_STEPS_MAX);
    assert!(failed.iter().copied().eq(expected), "{failed:?}");

    let worst = failed.iter().map(|it| Failed { mod_revision: u64::MAX, ..*it }).collect();
    let reply =
        Reply::Fences(fences::Reply::Commit(commits::Reply { failed: worst, sums: vec![] }));
    Response { revision: u64::MAX, outcome: Ok(reply) }.encode().expect("it can be stored");

    let (failed, total) = (failed[..FAILED_NAMED_MAX].to_vec(), COMMIT_STEPS_MAX as u64);
    let outcome = Outcome::Commit(CommitOutcome::Unmet { failed, total });
    let twice = vec![keyed(vec![], all(Action::Expect(0))); 2];
    let reply = |is_repeat| Ok(Reply::Keyed(keyed::Reply { outcome: outcome.clone(), is_repeat }));
    assert_eq!(cluster.apply(twice), [false, true].map(reply));
}

#[test]
fn puts_count_against_the_quota_and_uncertain_deletes_earn_nothing() {
    let mut cluster = Cluster::new();
    let first = commit([step("o", "c", "a", put(1000)), step("o", "c", "b", put(1000))]);
    assert_eq!(run(&mut cluster, first), Ok(vec![]));
    let growth = |steps: &[Step]| {
        let plain = Request { origin: None, command: Command::Commit(commit(steps.to_vec())) };
        let [plain, keyed] = [plain, keyed(vec![], commit(steps.to_vec()))];
        let growth = cluster.state.growth(&plain);
        assert_eq!(cluster.state.growth(&keyed) > 0, growth > 0);
        growth
    };
    let (longer, delete) = (step("o", "c", "a", put(1001)), step("o", "c", "b", Action::Delete));
    assert_eq!(growth(&[longer.clone(), delete.clone()]), 1);
    assert_eq!(growth(&[longer.clone(), step("o", "c", "b", put(0))]), 1);
    assert_eq!(growth(&[step("o", "c", "a", Action::Expect(9)), longer]), 1, "it may hold later");
    assert_eq!(growth(&[step("o", "c", "a", put(1000)), delete]), 0);
    assert_eq!(growth(&[step("n", "c", "a", Action::Delete)]), 0, "a delete creates no object");
    let new = |object, name| step(object, "c", name, put(0));
    let (value, with_object) = (growth(&[new("o", "x")]), growth(&[new("n", "x")]));
    assert!(value > 0 && with_object > value);
    assert_eq!(
        growth(&[new("n", "x"), new("n", "y")]),
        with_object + value,
        "an object counts once"
    );
}

#[test]
fn only_a_commit_whose_puts_all_coordinate_draws_on_the_reserve() {
    let state = Cluster::new().state;
    let of = |class_name, action| step("o", class_name, "k", action);
    for (steps, is_reserved) in [
        (vec![of("Patroni", put(1)), of("once-per", put(1)), of("cli", Action::Delete)], true),
        (vec![of("Patroni", put(1)), of("cli", put(1))], false),
        (vec![of("Patroni", Action::Delete)], false),
    ] {
        let commit = commit(steps);
        let fences = vec![fences::Fence::Lock { name: "l".to_owned(), token: 1 }];
        let fenced = fences::Command { fences, write: fences::Write::Commit(commit.clone()) };
        let commands = [Command::Commit(commit.clone()), Command::Fences(fenced)];
        let requests = commands.map(|command| Request { origin: None, command });
        for request in requests.iter().chain([&keyed(vec![], commit)]) {
            let expected = is_reserved.then_some((Purpose::Coordination, NAMESPACE));
            assert_eq!(state.purpose(request), expected, "{request:?}");
        }
    }
}
