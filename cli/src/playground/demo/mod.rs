//! `holdfast demo`: shows the main features in ten seconds, on a temporary cluster.
//!
//! It starts three real nodes on free ports, and plays three acts: clients race to create one value, the leader is
//! killed under load, and a change source fails over to another master. Each act checks its result, and a failed check
//! ends the demo with exit code 70. The nodes are always stopped and their files deleted, even on Ctrl-C.

mod leader_kill;
mod race;

use std::time::{Duration, Instant};

use clap::Args;
use serde_json::{Value, json};

use super::local::down::tear_down;
use super::local::failover::scene::fail_over;
use super::local::nodes::start_within;
use super::local::ready::{not_back, until_healthy};
use super::local::up::{UpArgs, up};
use crate::cluster::Probe;
use crate::cluster::local::{LocalCluster, Places};
use crate::output::{Code, Exit, Failure, Format, Outcome, Output, print_line};
use crate::system::StopSignals;
use crate::words::{human, millis, node_name, parse_duration};

#[derive(Debug, Args)]
pub(crate) struct DemoArgs {
    /// Number of nodes
    #[arg(short = 'n', long, default_value_t = 3,
          value_parser = clap::value_parser!(u8).range(3..=9))]
    pub(crate) nodes: u8,
    /// How long a master's lease lasts without a renewal
    #[arg(long, default_value = "1s", value_parser = parse_duration)]
    pub(crate) ttl: Duration,
    /// How long to wait for the cluster to be ready
    #[arg(long, default_value = "1m", value_parser = parse_duration)]
    pub(crate) timeout: Duration,
}

/// The demo's output: text lines as it runs, or one JSON object at the end.
#[derive(Debug)]
struct Story {
    output: Output,
    acts: Vec<Value>,
}

impl Story {
    fn say(&self, lines: &str) {
        if self.output.format == Format::Text {
            lines.split('\n').for_each(print_line);
        }
    }

    fn act(&mut self, line: &str, json: Value) {
        self.say(line);
        self.acts.push(json);
    }
}

pub(crate) async fn run(args: &DemoArgs, output: Output) -> Outcome<Exit> {
    let root = tempfile::Builder::new()
        .prefix("holdfast-demo-")
        .tempdir()
        .map_err(|error| Failure::file("make a directory in", &std::env::temp_dir(), &error))?;
    let places = Places::under(root.path());
    let mut signals = StopSignals::listen()?;
    let done = tokio::select! {
        done = acts(args, &places, output) => done,
        exit = signals.next() => Ok(exit),
    };
    let done = done.map_err(|failure| with_logs(failure, &places));
    tear_down(&places).await;
    done
}

async fn acts(args: &DemoArgs, places: &Places, output: Output) -> Outcome<Exit> {
    let begin = Instant::now();
    let mut story = Story { output, acts: Vec::new() };
    story.say("A temporary cluster of real processes on this machine:\n");
    let report = up(places, &UpArgs::temporary(args.nodes, Some(args.timeout)), output).await?;
    let ready_ms = millis(report.took);
    story.act(&report.head(), json!({ "act": "up", "nodes": args.nodes, "ready_ms": ready_ms }));
    let endpoints = LocalCluster::require(places)?.endpoints();

    story.say("\nCreate once: all callers try to create the same value.");
    let race = race::run(&endpoints).await?;
    story.act(&format!("  {}", race.sentence()), race.json());

    story.say("\nKill the leader with SIGKILL while a client writes.");
    let killed = leader_kill::run(places, &endpoints).await?;
    story.act(&format!("  {}", killed.sentence()), killed.json());
    let restart = Instant::now();
    start_within(places, killed.node, Some(args.timeout), output).await?;
    let healthy = until_healthy(&Probe::new(&endpoints), args.timeout, |_| true).await;
    healthy.map_err(|last| last.failure().unwrap_or_else(|| not_back(&last)))?;
    let name = node_name(killed.node);
    story.say(&format!("  {name} is started again, and back after {}.", human(restart.elapsed())));

    story.say("\nKill a master that owns a change source.");
    let failover = fail_over(&endpoints, args.ttl).await?;
    let mut json = failover.json();
    json["act"] = json!("fail-over");
    story.act(&format!("  {}", failover.sentence()), json);

    let took = begin.elapsed();
    match output.format {
        Format::Text => story.say(&format!(
            "\nAll checks passed in {}. Try it yourself: holdfast up, then holdfast status --watch",
            human(took)
        )),
        Format::Json | Format::Jsonl => output.answer(
            "",
            || json!({ "schema": "holdfast.demo/v1", "acts": story.acts, "took_ms": millis(took) }),
        ),
    }
    Ok(Exit::Done)
}

/// Fails the demo with the message from `what`, unless `holds` is true.
fn require(holds: bool, what: impl FnOnce() -> String) -> Outcome<()> {
    match holds {
        true => Ok(()),
        false => Err(Failure::new(Code::DemoFailed, what())
            .help("this must not happen: please report it with what was printed")),
    }
}

/// Adds the tail of each node's log to the error's help, because the demo deletes the logs when it ends.
fn with_logs(mut failure: Failure, places: &Places) -> Failure {
    failure.help.get_or_insert_with(|| "try again".to_owned());
    let Ok(Some(cluster)) = LocalCluster::load(places) else { return failure };
    for node in &cluster.nodes {
        let log = std::fs::read_to_string(&node.log).unwrap_or_default();
        let lines: Vec<&str> = log.lines().collect();
        for line in &lines[lines.len().saturating_sub(5)..] {
            failure = failure.and_help(format!("{}  {line}", node.name()));
        }
    }
    failure
}
