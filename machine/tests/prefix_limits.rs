//! Tests deletes by prefix that need several steps.
// guarantee: bounded-resources, prefix-deletes

use holdfast_machine::commits::{self, Action, Object, Step};
use holdfast_machine::keyed::{self, Key, Outcome, PrefixOutcome};
use holdfast_machine::limits::{COMMIT_STEPS_MAX, PREFIX_ROWS_PER_STEP_MAX, VALUE_BYTES_MAX};
use holdfast_machine::values::prefix::{self, Progress};
use holdfast_machine::{Command, Reply, Request, values};

use crate::support::{Cluster, NAMESPACE};

const STEP: u64 = PREFIX_ROWS_PER_STEP_MAX;

fn name(nth: u64) -> String {
    format!("p/{nth:05}")
}

/// Writes the same value to these keys of the object 1.
fn put(cluster: &mut Cluster, keys: std::ops::Range<u64>, value: &[u8], expire_ms: Option<u64>) {
    let steps = Vec::from_iter(keys.map(|nth| Step {
        object: Object::Named { name: "o".to_owned(), class_name: "c".to_owned() },
        name: name(nth),
        action: Action::Put { value: value.into(), expire_ms },
    }));
    for steps in steps.chunks(COMMIT_STEPS_MAX) {
        let commit = commits::Command { namespace: NAMESPACE.to_owned(), steps: steps.to_vec() };
        cluster.run(Command::Commit(commit)).expect("it is within the limits");
    }
}

fn step_after(cluster: &mut Cluster, last: &Progress) -> Progress {
    let Progress { up_to_revision, after_name, .. } = last.clone();
    let step = prefix::Step { prefix: "p/".to_owned(), up_to_revision, after_name };
    let delete = values::Command::DeletePrefix { namespace: NAMESPACE.to_owned(), object: 1, step };
    let reply = cluster.run(Command::State(delete));
    let Ok(Reply::State(values::Reply::PrefixDeleted(progress))) = reply else {
        panic!("{reply:?}")
    };
    progress
}

#[test]
fn a_step_is_bounded_by_rows_lifetimes_and_bytes() {
    for (keys, bytes, expire_ms, deleted) in [
        (STEP, 1, None, STEP),
        (STEP + 1, 1, None, STEP),
        (STEP, 1, Some(1000), STEP / 2),
        (3, VALUE_BYTES_MAX, None, 2),
    ] {
        let mut cluster = Cluster::new();
        put(&mut cluster, 0..keys, &vec![7; bytes], expire_ms);
        let first = step_after(&mut cluster, &Progress::default());
        assert_eq!((first.deleted, first.more), (deleted, deleted < keys));
        cluster.is_sound();
    }
}

#[test]
fn spared_values_count_towards_a_step_and_are_passed_once() {
    let mut cluster = Cluster::new();
    put(&mut cluster, 0..2 * STEP + 2, b"1", None);
    let first = step_after(&mut cluster, &Progress::default());
    put(&mut cluster, STEP..2 * STEP + 1, b"2", None);
    let second = step_after(&mut cluster, &first);
    assert_eq!(second, Progress { deleted: 0, after_name: name(2 * STEP - 1), ..first.clone() });
    let third = step_after(&mut cluster, &second);
    assert_eq!(third, Progress { deleted: 1, more: false, after_name: name(2 * STEP), ..first });
}

// guarantee: http-matches-openapi
#[test]
fn a_repeat_under_a_key_continues_at_the_first_revision_and_counts_all() {
    let mut cluster = Cluster::new();
    put(&mut cluster, 0..2 * STEP + 2, b"1", None);
    let up_to_revision = cluster.state.header().revision;
    let repeat = |cluster: &mut Cluster| {
        let [namespace, object, class_name, prefix, after_name] =
            [NAMESPACE, "o", "c", "p/", ""].map(str::to_owned);
        let step = keyed::Prefix { namespace, object, class_name, grant: None, prefix, after_name };
        let key = Key::Named { hash: 1, request: [0; 16] };
        let command = keyed::Command { key, owner: None, write: keyed::Write::Prefix(step) };
        let reply = cluster.apply(vec![Request { origin: None, command: Command::Keyed(command) }]);
        let [Ok(Reply::Keyed(keyed::Reply { outcome, is_repeat }))] = &reply[..] else {
            panic!("{reply:?}")
        };
        let Outcome::Prefix(PrefixOutcome::Progress(it)) = outcome else { panic!("{outcome:?}") };
        assert_eq!(it.up_to_revision, up_to_revision);
        (it.deleted, it.more, it.after_name.clone(), *is_repeat)
    };
    assert_eq!(repeat(&mut cluster), (STEP, true, String::new(), false));
    put(&mut cluster, STEP..STEP + 1, b"2", None);
    assert_eq!(repeat(&mut cluster), (2 * STEP - 1, true, name(STEP), false));
    assert_eq!(repeat(&mut cluster), (2 * STEP + 1, false, name(STEP), false));
    assert_eq!(
        repeat(&mut cluster),
        (2 * STEP + 1, false, String::new(), true),
        "no name is stored"
    );
    cluster.is_sound();
}
