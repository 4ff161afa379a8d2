//! `holdfast object` shows progress during a long operation. `transcripts/node/object.txt` tests its other output.

use std::io::{BufRead as _, BufReader};
use std::process::Stdio;
use std::time::Duration;

use anyhow::{Context as _, ensure};
use holdfast_cluster_tests::{Cluster, Ended, HANG, Options, User, bound, is_timed, millis, noise};

/// How long a command waits before it prints a progress line, when the output is not a terminal.
const LINE_AFTER: Duration = Duration::from_secs(2);

// On a terminal, a bar appears after half a second.
#[tokio::test(flavor = "multi_thread")]
async fn long_transfer_has_a_bar_on_a_terminal() -> anyhow::Result<()> {
    let cluster = Cluster::start(3, Options { network: true, ..Options::default() }).await?;
    let leader = cluster.leader().await?;
    std::fs::write(cluster.dir().join("quick"), "soon there")?;
    // At most 2 MiB are in flight to the followers, so with either size and delay the transfer takes over half a
    // second. A timed run uses the shorter delay, because 75 ms is too long for that run's election timeouts.
    let (mib, by) = if is_timed() { (64, millis(30)) } else { (8, millis(75)) };
    std::fs::write(cluster.dir().join("long"), noise(0, mib << 20))?;
    let endpoints = format!("--endpoints {}", cluster.endpoint(leader));
    let at_once = cluster.run(&format!("object save @/quick {endpoints}"))?;
    ensure!(at_once.code == Some(0) && at_once.took < bound(LINE_AFTER), "{at_once:?}");
    ensure!(at_once.stderr.is_empty() || at_once.took >= LINE_AFTER, "{at_once:?}");
    cluster.slow(leader, by)?;
    let user = User::new()?;
    let mut terminal = user.command("script");
    terminal.args(["--quiet", "--return", "--flush", "/dev/null", "--command"]);
    terminal.arg(format!("holdfast object save {}/long {endpoints}", cluster.dir().display()));
    let seen = Ended::of(terminal.env("TERM", "xterm"), 2 * HANG)?.ok()?;
    ensure!(seen.contains("saving [") && seen.contains(&format!(" of {mib}.00 MiB")), "{seen:?}");
    ensure!(seen.trim_end().ends_with(|last: char| last.is_ascii_digit()), "{seen:?}");
    cluster.finish().await
}

// Without a terminal, a progress line appears after two seconds. stdout carries only the result.
#[tokio::test(flavor = "multi_thread")]
async fn what_waits_says_so() -> anyhow::Result<()> {
    let cluster = Cluster::start(1, Options::default()).await?;
    cluster.pause(0)?;
    let (user, load) = (User::new()?, "object load 1000000000000000");
    let mut waiting = user.command("holdfast");
    waiting.args(load.split(' ')).args(["--endpoints", &cluster.endpoint(0)]);
    let mut waiting = waiting.stderr(Stdio::piped()).spawn()?;
    let json = cluster.run(&format!("{load} --timeout 2500ms -o json"));
    let mut line = String::new();
    let read = waiting.stderr.take().map(|pipe| BufReader::new(pipe).read_line(&mut line));
    waiting.kill()?;
    waiting.wait()?;
    read.context("it is piped")??;
    let (json, text) = (json?, cluster.run(&format!("{load} --timeout 300ms"))?);
    cluster.resume(0)?;
    let seconds = line.strip_circumfix("waiting for the cluster (", " s)\n");
    let after = Duration::from_secs_f64(seconds.with_context(|| line.clone())?.parse()?);
    ensure!((LINE_AFTER..=bound(LINE_AFTER)).contains(&after), "{line}");
    text.refused(3, "unreachable", "")?;
    ensure!(text.stdout.is_empty(), "{text:?}");
    ensure!(json.code == Some(3) && !json.stderr.contains("waiting"), "{json:?}");
    cluster.finish().await
}
