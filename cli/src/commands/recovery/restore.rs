//! `holdfast restore`: creates the data directory of a new cluster from a backup.

use std::path::{Path, PathBuf};
use std::time::Instant;

use clap::Args;
use holdfast_node::backup::Head;
use holdfast_node::recovery::{self, Clock};

use super::shared::{ClockArgs, blocking, founded_json, head_json, next_steps};
use crate::files::{Input, Scratch, dirs};
use crate::output::{Exit, Outcome, Output};
use crate::words::{clock_time, human};

#[derive(Debug, Args)]
pub(crate) struct RestoreArgs {
    /// The backup file; - reads stdin
    pub(crate) file: PathBuf,
    /// An empty directory for the first node of the new cluster
    #[arg(long, value_name = "DIR", required_unless_present = "verify")]
    pub(crate) data_dir: Option<PathBuf>,
    /// Without --data-dir: only test the backup, in a temporary directory. A real restore always checks the digest too
    #[arg(long)]
    pub(crate) verify: bool,
    #[command(flatten)]
    pub(crate) clock: ClockArgs,
}

pub(crate) async fn run(args: &RestoreArgs, output: Output) -> Outcome<Exit> {
    let began = Instant::now();
    let what = |head: &Head| {
        let (taken, took) = (clock_time(head.unix_ms), human(began.elapsed()));
        format!(
            "revision {} of cluster {} (as of {taken}) in {took}",
            head.revision, head.cluster_id
        )
    };
    let Some(data_dir) = &args.data_dir else {
        let head = verify(&args.file, &Scratch::in_dir(&std::env::temp_dir())?, output).await?;
        output.answer(&format!("Verified {}.", what(&head)), || {
            head_json("holdfast.restore/v1", &head)
        });
        return Ok(Exit::Done);
    };
    let data_dir = dirs::data_dir(data_dir)?;
    let (Input { file, name }, clock) = (open(&args.file)?, args.clock.chosen());
    let restore = move || recovery::restore_from(file, name.as_ref(), &data_dir, clock);
    let (head, founded) = blocking(output, "restoring", restore).await?;
    let (restored, steps) = (format!("Restored {}.", what(&head)), next_steps(&founded));
    output.answer_lines([restored.as_str()].into_iter().chain(steps.lines()), || {
        let mut json = head_json("holdfast.restore/v1", &head);
        json["new_cluster"] = founded_json(&founded);
        json
    });
    Ok(Exit::Done)
}

/// Verifies a backup by restoring it into a scratch directory. Returns the backup's header.
pub(super) async fn verify(file: &Path, scratch: &Scratch, output: Output) -> Outcome<Head> {
    let (Input { file, name }, data_dir) = (open(file)?, scratch.path().join("restored"));
    // Skip the clock check. The clock matters only for new revisions and ids, which this throwaway copy never issues.
    let restore = move || recovery::restore_from(file, name.as_ref(), &data_dir, Clock::Trusted);
    Ok(blocking(output, "verifying", restore).await?.0)
}

fn open(backup: &Path) -> Outcome<Input> {
    let help = "name a file that holdfast backup wrote, and that this user may read";
    Input::open(backup).map_err(|failure| failure.help(help))
}
