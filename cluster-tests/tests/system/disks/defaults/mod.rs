//! What counts towards the quota by default: the memory of the rows does, and idempotency keys do not.
// guarantee: bounded-resources

use std::path::Path;
use std::process::Command;

use holdfast_cluster_tests::skip;

use crate::quick::commands::transcripts::check;

const SYSTEM: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/system");

fn run(name: &str) -> anyhow::Result<()> {
    check(&Path::new(SYSTEM).join("disks/defaults").join(name), &[("SYSTEM", SYSTEM)])
}

#[test]
fn the_memory_of_the_machine_bounds_the_rows() -> anyhow::Result<()> {
    if !Command::new("unshare").args(["--mount", "true"]).output()?.status.success() {
        return skip("a private mount needs root");
    }
    run("memory.txt")
}

#[test]
fn deletes_with_idempotency_keys_make_room() -> anyhow::Result<()> {
    run("keys.txt")
}
