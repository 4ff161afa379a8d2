//! Golden scripts. Each file under `tests/scripts` is one scenario for the state machine, with its commands and the
//! resulting replies and changed rows.
//!
//! A command's prefix names a client (`a: set 1 key value`). Each write gets the next number in that client's session,
//! and declares all earlier writes as answered. Every command is a separate entry, unless it is between `begin` and
//! `commit`. `x.1025` stands for a string of that many letters. With `times=3` a command runs three times, and `_n`
//! stands for the number of the run. After each script the state must be consistent, and rebuilding the state from its
//! rows must give an identical state.
//!
//! The tag `[admit]` shows what the leader would do with a write, and `[bytes]` shows the bytes of an entry that
//! contains the write. Neither tag applies the write.
//!
//! `UPDATE_GOLDENFILES=1` re-records the output. Read the diff before you keep the new output.

#![expect(clippy::disallowed_methods, reason = "the scripts are files")]

use std::path::Path;

fn run_area(area: &str) {
    let dir = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/scripts").join(area);
    let mut paths: Vec<_> = std::fs::read_dir(&dir)
        .unwrap_or_else(|error| panic!("read {}: {error}", dir.display()))
        .map(|entry| entry.expect("a directory entry").path())
        .collect();
    paths.sort();
    assert!(!paths.is_empty(), "no scripts in {}", dir.display());
    for path in paths {
        eprintln!("{}", path.display());
        goldenscript::run(&mut crate::script::Runner::new(), &path).expect("the script runs");
    }
}

#[test]
fn apply() {
    run_area("apply");
}

#[test]
fn sessions() {
    run_area("sessions");
}

#[test]
fn state() {
    run_area("state");
}

#[test]
fn creators() {
    run_area("creators");
}

#[test]
fn import() {
    run_area("import");
}

#[test]
fn objects() {
    run_area("objects");
}

#[test]
fn masters() {
    run_area("masters");
}

#[test]
fn changesources() {
    run_area("changesources");
}

#[test]
fn stm() {
    run_area("stm");
}

#[test]
fn events() {
    run_area("events");
}

#[test]
fn limits() {
    run_area("limits");
}

#[test]
fn admit() {
    run_area("admit");
}

#[test]
fn formats() {
    run_area("formats");
}

#[test]
fn keyed() {
    run_area("keyed");
}

#[test]
fn locks() {
    run_area("locks");
}
