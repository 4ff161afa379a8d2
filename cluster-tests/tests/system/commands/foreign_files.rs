//! A transcript of commands that meet the files of another user.

use std::path::Path;

use holdfast_cluster_tests::skip;

use crate::quick::commands::transcripts::check;

#[test]
fn with_the_files_of_another_user() -> anyhow::Result<()> {
    if !rustix::process::geteuid().is_root() {
        return skip("only root can give a link to another user");
    }
    check(
        &Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/system/commands/foreign_files.txt"),
        &[],
    )
}
