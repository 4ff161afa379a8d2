//! `holdfast logs`: prints the logs of the nodes and masters, merged by time.
//!
//! A log line starts with a timestamp. A line without one, such as the continuation of an error, belongs to the line
//! before it.

use std::fs::File;
use std::io::{self, Read as _, Seek as _, SeekFrom};
use std::path::PathBuf;
use std::time::Duration;

use clap::Args;
use serde_json::json;

use super::target::{self, Target};
use crate::cluster::local::{LocalCluster, LocalMaster, LocalNameArgs, LocalNode, Places};
use crate::output::{
    Code, Failure, Format, Outcome, Output, leave_with_reader, print_json, print_line, with_schema,
};
use crate::words::NodeRef;

/// How often `--follow` checks the log files for new lines.
const FOLLOW_EVERY: Duration = Duration::from_millis(200);
/// Maximum bytes read from one log at a time. Older lines are skipped.
const READ_BYTES_MAX: u64 = 16 << 20;

#[derive(Debug, Args)]
pub(crate) struct LogsArgs {
    /// Print only the log of this node or master
    #[arg(value_name = "NODE|MASTER")]
    pub(crate) target: Option<Target>,
    #[command(flatten)]
    pub(crate) local: LocalNameArgs,
    /// Follow the log
    #[arg(short, long)]
    pub(crate) follow: bool,
}

#[derive(Debug, Clone, PartialEq, Eq)]
struct Line {
    time: String,
    kind: &'static str,
    name: String,
    text: String,
}

/// The read position in one log.
#[derive(Default)]
struct Tail {
    /// `node` or `master`: the key of the name in JSON.
    kind: &'static str,
    name: String,
    path: PathBuf,
    read_to: u64,
    /// The bytes read after the last newline, kept until the rest of their line arrives.
    rest: Vec<u8>,
    time: String,
}

/// Prints the logs.
pub(crate) async fn run(args: &LogsArgs, output: Output) -> Outcome<()> {
    let mut tails = tails(&Places::of(&args.local.name)?, args.target.as_ref())?;
    let is_single = tails.len() == 1;
    let lines = read_all(&mut tails)?;
    if output.format == Format::Json && !args.follow {
        output.answer("", || {
            let rows: Vec<_> = lines.iter().map(row).collect();
            json!({ "schema": "holdfast.logs/v1", "lines": rows })
        });
        return Ok(());
    }
    print(&lines, is_single, output);
    if !args.follow {
        return Ok(());
    }
    leave_with_reader();
    loop {
        tokio::time::sleep(FOLLOW_EVERY).await;
        print(&read_all(&mut tails)?, is_single, output);
    }
}

fn tails(places: &Places, target: Option<&Target>) -> Outcome<Vec<Tail>> {
    let tail = |kind, name, path| Tail { kind, name, path, ..Tail::default() };
    let of_node = |node: &LocalNode| tail("node", node.name(), node.log.clone());
    let of_master = |it: LocalMaster| tail("master", it.name.clone(), places.master_log(&it.name));
    if let Some(Target::Master(name)) = target {
        return Ok(vec![of_master(target::master(places, name)?)]);
    }
    let cluster = LocalCluster::require(places)?;
    match target {
        None => {
            let masters = LocalMaster::load_all(places)?.into_iter().map(of_master);
            Ok(cluster.nodes.iter().map(of_node).chain(masters).collect())
        }
        Some(Target::Node(NodeRef::Id(id))) => Ok(vec![of_node(cluster.node(*id)?)]),
        Some(_) => Err(Failure::new(Code::Usage, "name a node to see its log")
            .help("holdfast logs n1, or holdfast logs for all of them")),
    }
}

fn read_all(tails: &mut [Tail]) -> Outcome<Vec<Line>> {
    let mut lines = Vec::new();
    for tail in tails {
        match tail.read() {
            Ok(more) => lines.extend(more),
            // A node that was never started has no log.
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            Err(error) => return Err(Failure::file("read", &tail.path, &error)),
        }
    }
    lines.sort_by(|a, b| a.time.cmp(&b.time));
    Ok(lines)
}

fn print(lines: &[Line], is_single: bool, output: Output) {
    for line in lines {
        match output.format {
            Format::Text if is_single => print_line(&line.text),
            Format::Text => print_line(&format!("{}  {}", line.name, line.text)),
            Format::Json | Format::Jsonl => print_json(&with_schema("holdfast.logs/v1", row(line))),
        }
    }
}

fn row(line: &Line) -> serde_json::Value {
    json!({ line.kind: line.name, "line": line.text })
}

impl Tail {
    /// Returns the lines added since the last call.
    fn read(&mut self) -> io::Result<Vec<Line>> {
        let mut file = File::open(&self.path)?;
        let length = file.metadata()?.len();
        self.read_to = self.read_to.max(length.saturating_sub(READ_BYTES_MAX)).min(length);
        file.seek(SeekFrom::Start(self.read_to))?;
        let mut bytes = std::mem::take(&mut self.rest);
        let read = file.take(READ_BYTES_MAX).read_to_end(&mut bytes)?;
        self.read_to += u64::try_from(read).unwrap_or(0);
        Ok(self.split(&bytes))
    }

    fn split(&mut self, bytes: &[u8]) -> Vec<Line> {
        let end = bytes.iter().rposition(|b| *b == b'\n').map_or(0, |last| last + 1);
        self.rest = bytes[end..].to_vec();
        let mut lines = Vec::new();
        for text in String::from_utf8_lossy(&bytes[..end]).lines() {
            if let Some(time) = time_of(text) {
                self.time = time.to_owned();
            }
            lines.push(Line {
                time: self.time.clone(),
                kind: self.kind,
                name: self.name.clone(),
                text: text.to_owned(),
            });
        }
        lines
    }
}

/// Returns a line's leading timestamp, such as `2026-01-31T18:31:04.123456Z`. Such strings sort chronologically.
fn time_of(line: &str) -> Option<&str> {
    let first = line.split(' ').next()?;
    (first.len() >= 20 && first.ends_with('Z') && first.as_bytes()[10] == b'T').then_some(first)
}

#[cfg(test)]
mod tests {
    //! Tests that the lines of several nodes are merged by time, and that none is truncated.
    use super::*;

    fn tail(node: &str) -> Tail {
        Tail { name: node.to_owned(), ..Tail::default() }
    }

    #[test]
    fn further_lines_stay_with_the_line_before() {
        let lines = tail("n1").split(
            b"2026-01-31T18:31:04.100000Z ERROR a\n  cause: b\n2026-01-31T18:31:04.300000Z INFO c\n",
        );
        assert_eq!(lines[0].time, lines[1].time);
        assert_eq!(lines[1].text, "  cause: b");
        assert!(lines[2].time > lines[1].time);
    }

    #[test]
    fn a_line_without_an_end_waits_for_it() {
        let mut tail = tail("n1");
        assert_eq!(tail.split(b"one\ntwo").len(), 1);
        assert_eq!(tail.rest, b"two");
    }

    #[test]
    fn what_is_appended_is_read_once() {
        let dir = tempfile::tempdir().unwrap();
        let mut tail = Tail { path: dir.path().join("n1.log"), ..tail("n1") };
        assert_eq!(tail.read().unwrap_err().kind(), io::ErrorKind::NotFound);
        std::fs::write(&tail.path, "a\nb\nc").unwrap();
        assert_eq!(tail.read().unwrap().len(), 2);
        std::fs::write(&tail.path, "a\nb\nc\n").unwrap();
        let more = tail.read().unwrap();
        assert_eq!(more[0].text, "c");
        assert!(tail.read().unwrap().is_empty());
    }
}
