//! README.md is accurate: its commands run and print what it says.

use std::path::Path;
use std::process::Output;
use std::time::Instant;

use anyhow::{Context as _, ensure};
use holdfast_cluster_tests::{Ended, HANG, User, holdfast, slow_elections};

/// The address of the first node, on the default ports.
const FIRST_NODE: &str = "127.0.0.1:7480";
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
        shell.args(["-c", line]).env("HOLDFAST_BIN", holdfast()?);
        shell.output().with_context(|| format!("run {line}"))
    }

    /// Runs one command from README.md, and checks its exit code and its output against the text after `#=>`.
    fn follow(&self, line: &str) -> anyhow::Result<()> {
        let (command, prints) = match line.split_once(PRINTS) {
            Some((command, prints)) => (command, Some(prints)),
            None => (line, None),
        };
        // The ports that the page uses may already be taken.
        let command = command.replace("cluster up ", "cluster up --base-port 0 ");
        let command = match command.starts_with("curl ") {
            true => command.replace(FIRST_NODE, &self.address()?),
            false => command,
        };
        if command.contains("status") {
            return self.status(&command);
        }
        let output = self.run(&command)?;
        // If the value already exists, a create exits with 1.
        let expected = i32::from(prints.is_some_and(|prints| prints.contains("exists")));
        ensure!(output.status.code() == Some(expected), "{command}: {output:?}");
        if let Some(prints) = prints {
            let printed = String::from_utf8_lossy(&output.stdout);
            ensure!(shape(&printed) == shape(prints), "{command} prints {printed}, not {prints}");
        }
        Ok(())
    }

    /// The client address of a node.
    fn address(&self) -> anyhow::Result<String> {
        let listed: serde_json::Value =
            serde_json::from_slice(&self.run("holdfast members -o json")?.stdout)?;
        Ok(listed["members"][0]["address"].as_str().context("an address")?.to_owned())
    }

    /// Repeats a README `status` command until it reports healthy, or degraded if the line's comment says "degraded".
    fn status(&self, command: &str) -> anyhow::Result<()> {
        let (began, exit) = (Instant::now(), if command.contains("degraded") { 6 } else { 0 });
        loop {
            let output = self.run(command)?;
            if output.status.code() == Some(exit) {
                return Ok(());
            }
            ensure!(began.elapsed() < HANG, "{command}: {output:?}");
        }
    }
}

/// Removes the parts of a text that differ between runs: numbers and the amount of whitespace.
fn shape(text: &str) -> String {
    let words = text.split_whitespace().map(|word| match word.parse::<u64>() {
        Ok(_) => "N",
        Err(_) => word,
    });
    words.collect::<Vec<_>>().join(" ")
}

fn root() -> &'static Path {
    Path::new(env!("CARGO_MANIFEST_DIR")).parent().expect("the crate is in the workspace")
}

/// Returns the lines of the page's code blocks that are under `heading` and marked with `language`.
fn block(heading: &str, language: &str) -> anyhow::Result<Vec<String>> {
    let blocks = crate::support::docs::blocks_of("README.md", heading, language)?;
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
    for heading in ["See it survive", "Use it"] {
        for line in block(heading, "sh")? {
            scratch.follow(&line)?;
        }
    }
    Ok(())
}

#[test]
fn its_setup_names_scripts_that_are_there() -> anyhow::Result<()> {
    for line in block("Set up", "sh")? {
        ensure!(root().join(&line).is_file(), "there is no {line}");
    }
    Ok(())
}
