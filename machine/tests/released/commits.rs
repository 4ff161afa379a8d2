//! The encodings of commits of several values, since feature level 7, and of adds and deletes by prefix, since level 8.

use holdfast_machine::commits::{self, Action, Failed, Object, Step};
use holdfast_machine::keyed::{self, CommitOutcome, Grant, Key, Outcome};
use holdfast_machine::values::prefix;
use holdfast_machine::{Command, Reply, fences, values};

const FAILED: Failed = Failed { nth: 2, mod_revision: 300 };

fn commit(steps: Vec<Step>) -> commits::Command {
    commits::Command { namespace: "n".to_owned(), steps }
}

fn progress() -> prefix::Progress {
    prefix::Progress { deleted: 5, more: true, up_to_revision: 300, after_name: "a".to_owned() }
}

pub(super) fn commands() -> super::commands::Frozen {
    let step = |object, action| Step { object, name: "k".to_owned(), action };
    let named = Object::Named { name: "o".to_owned(), class_name: "c".to_owned() };
    let put = Action::Put { value: b"v".as_slice().into(), expire_ms: Some(9) };
    let steps = vec![
        step(named, Action::Expect(300)),
        step(Object::Id(6), put),
        step(Object::Id(6), Action::Delete),
    ];
    let fenced = fences::Command { fences: vec![], write: fences::Write::Commit(commit(vec![])) };
    let keeping = vec![
        step(Object::Id(6), Action::Add { number: -2, expire_ms: Some(9) }),
        step(Object::Id(6), Action::PutKeeping { value: b"v".as_slice().into(), expire_ms: None }),
    ];
    let step =
        prefix::Step { prefix: "p".to_owned(), up_to_revision: 300, after_name: "a".to_owned() };
    let delete = values::Command::DeletePrefix { namespace: "n".to_owned(), object: 6, step };
    vec![
        (Command::Commit(commit(keeping)), "12016e02010c016b03030109010c016b04017600"),
        (Command::State(delete), "0106016e0c0170fb2c010161"),
        (Command::Fences(fenced), "110005016e00"),
        (
            Command::Commit(commit(steps)),
            "12016e0300016f0163016b00fb2c01010c016b0101760109010c016b02",
        ),
    ]
}

pub(super) fn replies() -> super::replies::Frozen {
    vec![
        (Reply::Fences(fences::Reply::Commit(commits::Reply::default())), "110500"),
        (Reply::Commit(commits::Reply { failed: vec![FAILED], sums: vec![] }), "120102fb2c01"),
        (
            Reply::Commit(commits::Reply { failed: vec![], sums: vec![7, -1] }),
            "1202fcffffffff07fcfffffffffdffffffffffffffff",
        ),
        (Reply::State(values::Reply::PrefixDeleted(progress())), "01050501fb2c010161"),
    ]
}

pub(super) fn keyed_commands() -> super::commands::Frozen {
    let grants = vec![Grant::Lock("l".to_owned(), 6), Grant::Claim("s".to_owned(), 4)];
    let write = keyed::Write::Commit(keyed::Commit { grants, commit: commit(vec![]) });
    let [namespace, object, class_name, name] = ["n", "o", "c", "k"].map(str::to_owned);
    let prefix = keyed::Prefix {
        namespace: namespace.clone(),
        object: object.clone(),
        class_name: class_name.clone(),
        grant: Some(Grant::Lock("l".to_owned(), 6)),
        prefix: "p".to_owned(),
        after_name: "a".to_owned(),
    };
    let (conditions, fence, deletes, bytes) = Default::default();
    let value =
        keyed::Value { namespace, object, class_name, name, conditions, fence, deletes, bytes };
    let keeping = keyed::Write::Keeping { claim: Some(("s".to_owned(), 4)), value };
    let key = Key::Numbered { sender: 2, seq: 3 };
    let command = |write| Command::Keyed(keyed::Command { key, owner: None, write });
    vec![
        (command(write), "0d01020300040200016c0601017304016e00"),
        (command(keeping), "0d010203000501017304016e016f0163016b0000000000"),
        (command(keyed::Write::Prefix(prefix)), "0d0102030006016e016f01630100016c0601700161"),
    ]
}

pub(super) fn keyed_replies() -> super::replies::Frozen {
    let reply = |it| Reply::Keyed(keyed::Reply { outcome: Outcome::Commit(it), is_repeat: true });
    let prefix = |it| Reply::Keyed(keyed::Reply { outcome: Outcome::Prefix(it), is_repeat: true });
    vec![
        (prefix(keyed::PrefixOutcome::Progress(progress())), "0d03000501fb2c01016101"),
        (prefix(keyed::PrefixOutcome::ClaimEnded), "0d030101"),
        (reply(CommitOutcome::Added(vec![7, -1])), "0d0203020e0101"),
        (reply(CommitOutcome::Committed), "0d020001"),
        (reply(CommitOutcome::Unmet { failed: vec![FAILED], total: 9 }), "0d02010102fb2c010901"),
        (reply(CommitOutcome::ClaimEnded { nth: 3 }), "0d02020301"),
    ]
}
