//! Transcripts: commands with their output and their exit codes.
//!
//! ```text
//! # A comment.
//! $ holdfast state get demo \
//! >   nothing  # exit 1
//! | standard output
//! ! standard error
//! ```
//!
//! One bash runs all commands of a file in an empty directory. `prelude.bash` has the functions that they can use,
//! and masks the output that differs between runs. `$FREE_A` to `$FREE_C` are addresses where nothing listens.
//! The files in `node/` share a single-node cluster at `$NODE`. Each file uses a namespace named after the file.
//!
//! `UPDATE_GOLDENFILES=1` writes the actual output and exit codes to the files. Review the diff before you commit.

use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context as _, ensure};
use holdfast_cluster_tests::{Cluster, Ended, HANG, Options, User, is_timed, ports};

#[test]
fn without_a_cluster() -> anyhow::Result<()> {
    check(&path("usage.txt"), &[])
}

#[tokio::test(flavor = "multi_thread")]
async fn on_one_node() -> anyhow::Result<()> {
    let cluster = Cluster::start(1, Options::default()).await?;
    let (node, peer) = (cluster.endpoint(0), cluster.peer_endpoint(0));
    let dir = cluster.dir().display().to_string();
    let check_in = |file: &Path, namespace: &str| {
        let env = [("HOLDFAST_ENDPOINTS", &*node), ("HOLDFAST_NAMESPACE", namespace)];
        check(
            file,
            &[&env[..], &[("NODE", &node), ("NODE_PEER", &peer), ("CLUSTER_DIR", &dir)]].concat(),
        )
    };
    let files = std::fs::read_dir(path("node"))?.map(|entry| Ok(entry?.path()));
    let mut files = files.collect::<anyhow::Result<Vec<_>>>()?;
    files.sort();
    for file in files {
        check_in(&file, &file.file_stem().context("a name")?.to_string_lossy())?;
    }
    // This transcript comes last, because it turns on TLS and credentials for the shared cluster.
    check_in(&path("credentials.txt"), "default")?;
    cluster.use_credential(&cluster.dir().join("admin"))?;
    cluster.finish().await
}

fn path(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/quick/commands/transcripts").join(name)
}

/// Runs the commands of a transcript, and compares their output and exit codes with the transcript.
pub(crate) fn check(file: &Path, env: &[(&str, &str)]) -> anyhow::Result<()> {
    let (mut user, steps, free) = (User::new()?, tempfile::tempdir()?, ports::reserve(3)?);
    // Nodes that a transcript starts have the default timers.
    user.env.clear();
    let (expected, [script, actual]) =
        (std::fs::read_to_string(file)?, ["script", "actual"].map(|name| steps.path().join(name)));
    std::fs::write(&script, include_str!("prelude.bash").to_owned() + &to_bash(&expected))?;
    // Run bash as cron would, with no terminal and no ignored signals. `timeout` ends the whole process group.
    let mut bash = user.command("setsid");
    bash.args(["-w", "timeout", &(3 * HANG).as_secs().to_string()]);
    bash.args(["env", "--default-signal", "bash"]).arg(script).envs(env.iter().copied());
    bash.env("STEPS", steps.path()).env("TIMED", u8::from(is_timed()).to_string());
    bash.envs(["FREE_A", "FREE_B", "FREE_C"].into_iter().zip(free.iter().map(|it| it.address())));
    let recorded = Ended::of(&mut bash, 4 * HANG)?.ok().with_context(|| format!("{file:?}"))?;
    if std::env::var_os("UPDATE_GOLDENFILES").is_some() {
        return Ok(std::fs::write(file, recorded)?);
    }
    std::fs::write(&actual, recorded)?;
    let diff = Command::new("diff").arg("-u").arg(file).arg(actual).output()?;
    ensure!(diff.status.success(), "{}", String::from_utf8_lossy(&diff.stdout));
    Ok(())
}

/// Builds a bash script that runs the commands of `transcript` and prints a new transcript with their actual output.
fn to_bash(transcript: &str) -> String {
    let quoted = |text: &str| format!("'{}'", text.replace('\'', r"'\''"));
    let mut lines = transcript.lines().filter(|line| !line.starts_with(['|', '!'])).peekable();
    let mut script = String::new();
    while let Some(line) = lines.next() {
        if !line.starts_with("$ ") {
            script += &format!("printf '%s\\n' {}\n", quoted(line));
            continue;
        }
        let mut typed = line.to_owned();
        while let Some(more) = lines.next_if(|line| line.starts_with("> ")) {
            typed += &format!("\n{more}");
        }
        let typed = typed.rsplit_once("  # exit ").map_or(&*typed, |(typed, _)| typed);
        let command = typed[2..].replace("\n> ", "\n");
        script += &format!("{{ {command}\n}} >\"$STEPS/out\" 2>\"$STEPS/err\"\n");
        script += &format!("record $? {}\n", quoted(typed));
    }
    script
}
