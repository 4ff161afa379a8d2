//! Benchmark results as text, JSON and CSV.
//!
//! Times are in microseconds in JSON and CSV, and in milliseconds in text. There are two figures for CPU time per
//! operation: one for all of the cluster's processes together, and one for this process, which runs the clients.

use std::time::Duration;

use hdrhistogram::Histogram;
use serde_json::{Value, json};

use super::args::{BenchArgs, Workload};
use super::load::Measured;
use crate::files::Destination;
use crate::output::{Outcome, Table, or_dash};
use crate::words::{counted, human, millis};

/// The reported percentiles and the maximum, with their labels.
const QUANTILES: [(&str, f64); 5] =
    [("p50", 0.5), ("p90", 0.9), ("p99", 0.99), ("p99_9", 0.999), ("max", 1.0)];
/// The columns of a CSV file.
const CSV_HEADER: &str = "workload,nodes,value_bytes,rate,clients,seconds,ops,errors,unfinished,\
                          ops_per_s,p50_us,p90_us,p99_us,p99_9_us,max_us,node_cpu_us_per_op,\
                          client_cpu_us_per_op";

/// All results of one invocation of `holdfast bench`.
#[derive(Debug)]
pub(super) struct Report {
    args: BenchArgs,
    nodes: usize,
    /// Whether the benchmark was ended early.
    pub(super) interrupted: bool,
    pub(super) runs: Vec<Run>,
}

/// The results of one benchmark run, which uses a fixed number of clients.
#[derive(Debug, Clone, PartialEq)]
pub(super) struct Run {
    clients: u32,
    elapsed: Duration,
    ops: u64,
    /// Number of failed calls for each error code.
    errors: Vec<(&'static str, u64)>,
    unfinished: u64,
    /// The latencies, in the order of [`QUANTILES`].
    latency_us: [u64; 5],
    node_cpu_us_per_op: Option<f64>,
    client_cpu_us_per_op: Option<f64>,
}

impl Run {
    pub(super) fn of(clients: u32, measured: &Measured) -> Run {
        let cost = |used: Option<Duration>| {
            used.filter(|_| measured.ops > 0)
                .map(|used| used.as_secs_f64() * 1e6 / count(measured.ops))
        };
        Run {
            clients,
            elapsed: measured.elapsed,
            ops: measured.ops,
            errors: measured.errors.iter().map(|(code, count)| (*code, *count)).collect(),
            unfinished: measured.unfinished,
            latency_us: quantiles(&measured.latency_us),
            node_cpu_us_per_op: cost(measured.nodes_cpu),
            client_cpu_us_per_op: cost(measured.client_cpu),
        }
    }

    fn ops_per_s(&self) -> f64 {
        let seconds = self.elapsed.as_secs_f64();
        if seconds > 0.0 { count(self.ops) / seconds } else { 0.0 }
    }

    fn failed(&self) -> u64 {
        self.errors.iter().map(|(_, count)| count).sum()
    }

    fn json(&self) -> Value {
        let latency: serde_json::Map<String, Value> = QUANTILES
            .iter()
            .zip(self.latency_us)
            .map(|((n, _), us)| ((*n).into(), json!(us)))
            .collect();
        let errors: serde_json::Map<String, Value> =
            self.errors.iter().map(|(code, count)| ((*code).into(), json!(count))).collect();
        json!({
            "clients": self.clients,
            "elapsed_ms": millis(self.elapsed),
            "ops": self.ops,
            "ops_per_s": rounded(self.ops_per_s()),
            "errors": errors,
            "unfinished": self.unfinished,
            "latency_us": latency,
            "node_cpu_us_per_op": self.node_cpu_us_per_op.map(rounded),
            "client_cpu_us_per_op": self.client_cpu_us_per_op.map(rounded),
        })
    }
}

impl Report {
    pub(super) fn new(args: &BenchArgs, nodes: usize) -> Report {
        Report { args: args.clone(), nodes, interrupted: false, runs: Vec::new() }
    }

    /// Returns the report as text: a sentence that says what was measured, followed by a table.
    pub(super) fn text(&self) -> String {
        let nodes = counted(self.nodes, "node");
        let shared = match self.args.connections {
            None => String::new(),
            Some(1) => ", 1 connection".to_owned(),
            Some(connections) => format!(", up to {connections} connections"),
        };
        let head = match (self.args.workload, self.args.rate) {
            (Workload::Failover, _) => {
                format!(
                    "failover on {nodes}: from kill -9 of the leader to the next acknowledged write"
                )
            }
            (workload, rate) => format!(
                "{} on {nodes}, values of {} bytes, {}{shared}, {} each",
                workload.name(),
                self.args.value_bytes,
                match rate {
                    None => "closed loop".to_owned(),
                    Some(rate) => format!("open loop at {rate} calls/s"),
                },
                human(self.args.duration),
            ),
        };
        let mut lines = vec![head, String::new(), self.table().text()];
        if self.interrupted {
            lines.push("\nInterrupted: these are the figures so far.".to_owned());
        }
        for run in &self.runs {
            for (code, count) in &run.errors {
                lines.push(format!("{} clients: {count} calls failed: {code}", run.clients));
            }
            if run.unfinished > 0 {
                let open = run.unfinished;
                lines.push(format!(
                    "{} clients: {open} calls were due but not answered: the cluster cannot keep up",
                    run.clients
                ));
            }
        }
        lines.join("\n")
    }

    fn table(&self) -> Table {
        const LATENCIES: [&str; 5] = ["P50 MS", "P90 MS", "P99 MS", "P99.9 MS", "MAX MS"];
        if self.args.workload == Workload::Failover {
            let rows = self.runs.iter().map(|run| {
                let ms = run.latency_us.map(|us| (us / 1_000).to_string());
                std::iter::once(run.ops.to_string()).chain(ms)
            });
            return Table::new(&[&["KILLS"][..], &LATENCIES].concat(), rows);
        }
        let cost = |us: Option<f64>| or_dash(us.map(|us| format!("{us:.0}")));
        let rows = self.runs.iter().map(|run| {
            let mut row = vec![run.clients.to_string(), format!("{:.0}", run.ops_per_s())];
            row.extend(run.latency_us.map(|us| format!("{:.2}", count(us) / 1e3)));
            row.extend([cost(run.node_cpu_us_per_op), cost(run.client_cpu_us_per_op)]);
            row
        });
        let header = [&["CLIENTS", "OPS/S"][..], &LATENCIES, &["NODES µS/OP", "CLIENT µS/OP"]];
        Table::new(&header.concat(), rows)
    }

    pub(super) fn json(&self) -> Value {
        json!({
            "schema": "holdfast.bench/v1",
            "workload": self.args.workload.name(),
            "nodes": self.nodes,
            "value_bytes": self.args.value_bytes,
            "loop": if self.args.rate.is_some() { "open" } else { "closed" },
            "rate": self.args.rate,
            "connections": self.args.connections,
            "duration_ms": millis(self.args.duration),
            "warm_up_ms": millis(self.args.warm_up),
            "interrupted": self.interrupted,
            "runs": self.runs.iter().map(Run::json).collect::<Vec<_>>(),
        })
    }

    /// Appends the runs to a CSV file. A new or empty file gets a header.
    pub(super) fn append_csv(&self, to: &Destination) -> Outcome<()> {
        let rows: String = self.runs.iter().map(|run| self.csv(run) + "\n").collect();
        to.append(&format!("{CSV_HEADER}\n"), &rows)
    }

    fn csv(&self, run: &Run) -> String {
        let cost = |us: Option<f64>| us.map_or_else(String::new, |us| format!("{us:.1}"));
        let mut columns = vec![
            self.args.workload.name().to_owned(),
            self.nodes.to_string(),
            self.args.value_bytes.to_string(),
            self.args.rate.map_or_else(String::new, |rate| rate.to_string()),
            run.clients.to_string(),
            format!("{:.3}", run.elapsed.as_secs_f64()),
            run.ops.to_string(),
            run.failed().to_string(),
            run.unfinished.to_string(),
            format!("{:.1}", run.ops_per_s()),
        ];
        columns.extend(run.latency_us.map(|us| us.to_string()));
        columns.extend([cost(run.node_cpu_us_per_op), cost(run.client_cpu_us_per_op)]);
        columns.join(",")
    }
}

fn quantiles(histogram: &Histogram<u64>) -> [u64; 5] {
    QUANTILES.map(|(_, quantile)| histogram.value_at_quantile(quantile))
}

/// A count as a float; exact below 2^53.
#[expect(clippy::cast_precision_loss, reason = "a figure for people")]
fn count(count: u64) -> f64 {
    count as f64
}

/// Rounds to one decimal place, since the results are no more precise than that.
fn rounded(figure: f64) -> f64 {
    (figure * 10.0).round() / 10.0
}

#[cfg(test)]
mod tests {
    //! Tests of the exact text, JSON and CSV output.

    use clap::{Args as _, Command, FromArgMatches as _};

    use super::*;

    fn report() -> Report {
        let mut measured = Measured::new();
        for ms in 1..=1_000 {
            measured.succeeded(Duration::from_millis(ms));
        }
        measured.elapsed = Duration::from_secs(2);
        measured.nodes_cpu = Some(Duration::from_millis(1_500));
        measured.errors.insert("no-quorum", 3);
        let flags = BenchArgs::augment_args(Command::new("bench"));
        let matches = flags.get_matches_from(["bench", "state", "--duration", "2s"]);
        let args = BenchArgs::from_arg_matches(&matches).unwrap();
        Report { runs: vec![Run::of(16, &measured)], ..Report::new(&args, 3) }
    }

    #[test]
    fn text_has_a_sentence_and_a_table() {
        let mut report = report();
        report.runs[0].unfinished = 2;
        assert_eq!(
            report.text(),
            "state on 3 nodes, values of 200 bytes, closed loop, 2.0 s each\n\n\
             CLIENTS  OPS/S  P50 MS  P90 MS  P99 MS  P99.9 MS  MAX MS   NODES µS/OP  CLIENT µS/OP\n\
             16       500    500.22  900.10  990.21  999.42    1000.45  1500         -\n\
             16 clients: 3 calls failed: no-quorum\n\
             16 clients: 2 calls were due but not answered: the cluster cannot keep up"
        );
        report.interrupted = true;
        assert!(report.text().contains("Interrupted: these are the figures so far."));
        report.args.connections = Some(4);
        assert!(report.text().contains("closed loop, up to 4 connections, 2.0 s each\n"));
    }

    #[test]
    fn json_has_microseconds() {
        let json = report().json();
        assert_eq!(json["schema"], "holdfast.bench/v1");
        assert_eq!(json["loop"], "closed");
        assert_eq!(
            json["runs"][0].to_string(),
            "{\"client_cpu_us_per_op\":null,\"clients\":16,\"elapsed_ms\":2000,\"errors\":\
             {\"no-quorum\":3},\"latency_us\":{\"max\":1000447,\"p50\":500223,\"p90\":900095,\
             \"p99\":990207,\"p99_9\":999423},\"node_cpu_us_per_op\":1500.0,\"ops\":1000,\
             \"ops_per_s\":500.0,\"unfinished\":0}"
        );
    }

    #[test]
    fn csv_has_one_header_however_often_it_is_added_to() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("figures.csv");
        report().append_csv(&Destination::open(&path).unwrap()).unwrap();
        report().append_csv(&Destination::open(&path).unwrap()).unwrap();
        let text = std::fs::read_to_string(&path).unwrap();
        let lines: Vec<&str> = text.lines().collect();
        let row =
            "state,3,200,,16,2.000,1000,3,0,500.0,500223,900095,990207,999423,1000447,1500.0,";
        assert_eq!(lines, [CSV_HEADER, row, row]);
        assert_eq!(CSV_HEADER.split(',').count(), row.split(',').count());
    }
}
