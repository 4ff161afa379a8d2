//! Tests what the leader concludes about a request from the state: what it frees, whether it fails, and its work.
// guarantee: bounded-resources, state-commits

use holdfast_machine::commits::{Action, Failed, Step};
use holdfast_machine::limits::VALUE_BYTES_MAX;
use holdfast_machine::{Command, Reply, Request, commits, removal, stm, values};

use crate::commit_limits::{commit, keyed, put, step};
use crate::support::{Cluster, NAMESPACE};

/// The revision of the values `a` and `b`. The variables `a` and `b` have the next one.
const WRITTEN: u64 = 2;

/// Each value and variable has 1,000 bytes.
fn filled() -> Cluster {
    let mut cluster = Cluster::new();
    cluster.run(steps([("a", put(1000)), ("b", put(1000))]).command).expect("a commit");
    cluster.run(transaction(None, [("a", Some(1000)), ("b", Some(1000))]).command).expect("one");
    cluster
}

fn request(command: Command) -> Request {
    Request { origin: None, command }
}

fn listed<const N: usize>(steps: [(&str, Action); N]) -> [Step; N] {
    steps.map(|(name, action)| step("o", "c", name, action))
}

fn steps<const N: usize>(steps: [(&str, Action); N]) -> Request {
    request(Command::Commit(commit(listed(steps))))
}

/// Compares `a` with its first version and `mod_revision`, if that is given. A write without a size is a delete.
fn transaction<const N: usize>(
    mod_revision: Option<Option<u64>>,
    writes: [(&str, Option<usize>); N],
) -> Request {
    let key = |name: &str| name.as_bytes().into();
    let compared = |mod_revision| stm::Comparison { key: key("a"), version: 1, mod_revision };
    let writes = writes.map(|(name, bytes)| match bytes {
        Some(bytes) => stm::Write::Put {
            key: key(name),
            codec: stm::Codec::Bytes,
            value: vec![7; bytes].into(),
        },
        None => stm::Write::Delete { key: key(name) },
    });
    let (namespace, comparisons) =
        (NAMESPACE.into(), mod_revision.map(compared).into_iter().collect());
    request(Command::Stm(stm::Command { namespace, comparisons, writes: writes.into() }))
}

#[test]
fn a_commit_earns_what_it_deletes_or_shortens_of_the_values_that_it_expects() {
    let state = filled().state;
    let growth = |expected, of_a, other| {
        let all = listed([("a", Action::Expect(expected)), ("a", of_a), other]);
        let growth = state.growth(&keyed(vec![], commit(all.clone())));
        assert_eq!(state.growth(&request(Command::Commit(commit(all)))), growth);
        growth
    };
    assert_eq!(growth(WRITTEN, Action::Delete, ("c", put(1000))), 0, "a move");
    assert_eq!(growth(WRITTEN, Action::Delete, ("c", put(1001))), 1);
    assert_eq!(growth(WRITTEN, put(400), ("b", put(1600))), 0);
    assert_eq!(growth(WRITTEN, put(400), ("b", put(1601))), 1);
    assert!(growth(WRITTEN, Action::Delete, ("b", put(2030))) > 0, "no row takes its place");
    let keeping = Action::PutKeeping { value: vec![7; 400].into(), expire_ms: None };
    assert_eq!([1600, 1601].map(|it| growth(WRITTEN, keeping.clone(), ("b", put(it)))), [0, 1]);
    let add = || Action::Add { number: 1, expire_ms: None };
    assert_eq!(growth(WRITTEN, Action::Delete, ("counter", add())), 0);
    assert_eq!(growth(WRITTEN, add(), ("b", put(1001))), 1);
    assert_eq!(growth(WRITTEN + 1, Action::Delete, ("b", put(1001))), 1, "another value");
    assert_eq!(growth(0, Action::Delete, ("b", put(1001))), 1);
}

#[test]
fn a_transaction_earns_only_by_a_comparison_with_a_revision() {
    let state = filled().state;
    let growth =
        |compared, bytes| state.growth(&transaction(compared, [("a", None), ("c", Some(bytes))]));
    assert_eq!([1000, 1001].map(|bytes| growth(Some(Some(WRITTEN + 1)), bytes)), [0, 1]);
    for uncertain in [None, Some(None), Some(Some(WRITTEN))] {
        assert!(growth(uncertain, 1) > 0, "{uncertain:?}");
    }
    let fails = |revision| state.fails(&transaction(Some(Some(revision)), []));
    assert_eq!([0, WRITTEN, WRITTEN + 1, WRITTEN + 2].map(fails), [false, true, false, false]);
}

#[test]
fn a_foreclosed_commit_writes_nothing_even_if_its_expectation_holds_again() {
    let mut cluster = filled();
    let mut holds =
        steps([("a", Action::Expect(WRITTEN)), ("c", Action::Expect(0)), ("c", put(1))]);
    let unchanged = holds.clone();
    assert!(!cluster.state.foreclose(&mut holds) && holds == unchanged);

    let mut late = steps([("b", Action::Expect(WRITTEN)), ("a", Action::Expect(0)), ("c", put(1))]);
    assert!(cluster.state.foreclose(&mut late));
    cluster.run(steps([("a", Action::Delete)]).command).expect("a delete");
    let failed = vec![Failed { nth: 1, mod_revision: 0 }];
    assert_eq!(
        cluster.run(late.command),
        Ok(Reply::Commit(commits::Reply { failed, sums: vec![] }))
    );
    assert_eq!(values::get(&cluster.state, NAMESPACE, 1, "c"), Ok(None));
}

#[test]
fn what_a_request_deletes_or_replaces_is_measured() {
    let (state, namespace) = (filled().state, || NAMESPACE.to_owned());
    let all = [("a", Action::Expect(WRITTEN)), ("a", Action::Delete), ("b", put(1)), ("c", put(1))];
    let delete = values::Command::Delete {
        namespace: namespace(),
        object: 1,
        name: "a".into(),
        fence: None,
    };
    let removal =
        |target| request(Command::Removal(removal::Command { namespace: namespace(), target }));
    let step = values::prefix::Step { prefix: "a".to_owned(), ..Default::default() };
    let by_prefix = values::Command::DeletePrefix { namespace: namespace(), object: 1, step };
    for (request, bytes) in [
        (request(Command::State(by_prefix)), 2048 + 1000),
        (keyed(vec![], commit(listed(all.clone()))), 2000),
        (steps(all), 2000),
        (request(Command::State(delete)), 1000),
        (transaction(None, [("a", None), ("b", Some(1)), ("c", None)]), 2000),
        (removal(removal::Target::Object { id: 1, force: false }), 2000),
        (removal(removal::Target::Namespace), VALUE_BYTES_MAX),
    ] {
        assert_eq!(state.displaced_bytes(&request), bytes, "{request:?}");
    }
}
