//! Golden scripts. Each file under `tests/scripts` is one scenario for the state machine, with its commands and the
//! resulting replies and changed rows.
//!
//! A command's prefix names a client (`a: set 1 key value`). Each write gets the next sequence number in that client's
//! session, and acknowledges the answers to all earlier writes. Every command is a separate log entry, unless it is
//! between `begin` and `commit`. `x.1025` stands for a string of 1025 letters. With `times=3` a command runs three
//! times, and `_n` stands for the number of the current repetition. After each script the state must be consistent, and
//! rebuilding the state from its rows must give an identical state.
//!
//! The tag `[admit]` shows what the leader would do with a write, and `[bytes]` shows the bytes of an entry that
//! contains the write. Neither tag applies the write.
//!
//! `UPDATE_GOLDENFILES=1` re-records the output. Read the diff before you keep the new output.

#![expect(clippy::disallowed_methods, reason = "the scripts are files")]

use std::path::{Path, PathBuf};

#[test]
fn every_script_gives_its_recorded_output() {
    let areas = entries(&Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/scripts"));
    let mut failed: Vec<_> = areas.iter().flat_map(|area| entries(area)).collect();
    // A script panics on unexpected output. Catch the panic, so that the other scripts also show their differences.
    failed.retain(|script| std::panic::catch_unwind(|| run(script)).is_err());
    assert!(failed.is_empty(), "these scripts failed: {failed:#?}");
}

fn run(script: &Path) {
    goldenscript::run(&mut crate::script::Runner::new(), script).expect("the script runs");
}

fn entries(dir: &Path) -> Vec<PathBuf> {
    let mut paths: Vec<_> = std::fs::read_dir(dir)
        .unwrap_or_else(|error| panic!("read {}: {error}", dir.display()))
        .map(|entry| entry.expect("a directory entry").path())
        .collect();
    paths.sort();
    assert!(!paths.is_empty(), "no scripts in {}", dir.display());
    paths
}
