//! The encodings of commits of several values, since feature level 7.

use holdfast_machine::commits::{self, Action, Failed, Object, Step};
use holdfast_machine::keyed::{self, CommitOutcome, Grant, Key, Outcome};
use holdfast_machine::{Command, Reply, fences};

const FAILED: Failed = Failed { nth: 2, mod_revision: 300 };

fn commit(steps: Vec<Step>) -> commits::Command {
    commits::Command { namespace: "n".to_owned(), steps }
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
    vec![
        (Command::Fences(fenced), "110005016e00"),
        (
            Command::Commit(commit(steps)),
            "12016e0300016f0163016b00fb2c01010c016b0101760109010c016b02",
        ),
    ]
}

pub(super) fn replies() -> super::replies::Frozen {
    vec![
        (Reply::Fences(fences::Reply::Commit(commits::Reply { failed: vec![] })), "110500"),
        (Reply::Commit(commits::Reply { failed: vec![FAILED] }), "120102fb2c01"),
    ]
}

pub(super) fn keyed_commands() -> super::commands::Frozen {
    let grants = vec![Grant::Lock("l".to_owned(), 6), Grant::Claim("s".to_owned(), 4)];
    let write = keyed::Write::Commit(keyed::Commit { grants, commit: commit(vec![]) });
    let command = keyed::Command { key: Key::Numbered { sender: 2, seq: 3 }, owner: None, write };
    vec![(Command::Keyed(command), "0d01020300040200016c0601017304016e00")]
}

pub(super) fn keyed_replies() -> super::replies::Frozen {
    let reply = |it| Reply::Keyed(keyed::Reply { outcome: Outcome::Commit(it), is_repeat: true });
    vec![
        (reply(CommitOutcome::Committed), "0d020001"),
        (reply(CommitOutcome::Unmet { failed: vec![FAILED], total: 9 }), "0d02010102fb2c010901"),
        (reply(CommitOutcome::ClaimEnded { nth: 3 }), "0d02020301"),
    ]
}
