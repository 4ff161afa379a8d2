//! README.md is accurate: its commands run and print what it says.

use std::path::Path;
use std::process::Output;

use anyhow::{Context as _, ensure};
use holdfast_cluster_tests::{Ended, HANG, User, holdfast, slow_elections};

use crate::support::docs;

/// The marker that precedes a command's expected output.
const PRINTS: &str = "#=>";

/// A directory for running commands, with its own local cluster. Dropping this value deletes both.
struct Scratch(User);

impl Scratch {
    fn new() -> anyhow::Result<Scratch> {
        let mut user = User::new()?;
        user.env = slow_elections();
        Ended::of(user.command("ln").arg("-s").arg(root().join("scripts")), HANG)?.ok()?;
        Ok(Scratch(user))
    }

    fn run(&self, line: &str) -> anyhow::Result<Output> {
        let mut shell = self.0.command("sh");
        shell.args(["-c", line]).env("HOLDFAST_BINARY", holdfast()?);
        shell.output().with_context(|| format!("run {line}"))
    }

    /// Runs one command from README.md, and checks that it succeeds and prints the text after `#=>`.
    fn follow(&self, line: &str) -> anyhow::Result<()> {
        let (command, prints) = match line.split_once(PRINTS) {
            Some((command, prints)) => (command, Some(prints)),
            None => (line, None),
        };
        // The ports that the page uses may already be taken.
        let mut command = command.replace("cluster up ", "cluster up --base-port 0 ");
        if command.starts_with("curl ") {
            let listed: serde_json::Value = serde_json::from_str(&self.0.ok("ps -o json")?)?;
            let first = listed["nodes"][0]["endpoint"].as_str().context("an endpoint")?;
            command = command.replace("127.0.0.1:7480", first);
        }
        let output = self.run(&command)?;
        ensure!(output.status.success(), "{command}: {output:?}");
        if let Some(prints) = prints {
            let printed = String::from_utf8_lossy(&output.stdout);
            // On a busy machine, a lease can expire before the failover, and the masters swap roles.
            let prints = prints.trim().replace("master-a to master-b", "master-… to master-…");
            let is_printed = printed.lines().any(|line| docs::fits(line, &prints));
            ensure!(is_printed, "{command} prints {printed}, not {prints}");
        }
        Ok(())
    }
}

fn root() -> &'static Path {
    Path::new(env!("CARGO_MANIFEST_DIR")).parent().expect("the crate is in the workspace")
}

/// Returns the lines of the page's code blocks that are under `heading` and marked with `language`.
fn block(heading: &str, language: &str) -> anyhow::Result<Vec<String>> {
    let blocks = docs::blocks_of("README.md", heading, language)?;
    let lines = blocks.iter().flat_map(|block| block.lines());
    let lines: Vec<String> =
        lines.filter(|line| !line.trim().is_empty()).map(str::to_owned).collect();
    ensure!(!lines.is_empty(), "no block of {language} under {heading}");
    Ok(lines)
}

// A test runs the README's code blocks, so the README cannot go out of date.
#[test]
fn its_commands_do_what_it_says() -> anyhow::Result<()> {
    let scratch = Scratch::new()?;
    block("Try it", "sh")?.iter().try_for_each(|line| scratch.follow(line))
}

#[test]
fn its_setup_names_scripts_that_are_there() -> anyhow::Result<()> {
    for line in block("Set up", "sh")? {
        let script = line.split(' ').next().unwrap_or_default();
        ensure!(root().join(script).is_file(), "there is no {script}");
    }
    Ok(())
}
