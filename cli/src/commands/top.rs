//! `holdfast top`: the busiest callers of the whole cluster, as rates. Needs no quorum.

use std::collections::BTreeMap;
use std::io::IsTerminal as _;
use std::time::{Duration, Instant};

use clap::Args;
use holdfast_client::health::CallerLoad;
use holdfast_report::load::work;
use holdfast_report::words::size;
use serde_json::{Value, json};
use tokio::task::JoinSet;

use super::status::CLEAR;
use crate::cluster::status::{NodeView, look};
use crate::cluster::{ClusterArgs, Probe, connect, endpoints};
use crate::output::{Exit, Format, Outcome, Output, Table, one_line, print_json, print_styled};
use crate::words::counted;

/// The time over which the rates are measured.
const MEASURED: Duration = Duration::from_secs(1);
/// Most rows of the table. JSON has all.
const ROWS_MAX: usize = 20;

#[derive(Debug, Args)]
pub(crate) struct TopArgs {
    #[command(flatten)]
    cluster: ClusterArgs,
    /// Refresh every second
    #[arg(short, long)]
    watch: bool,
}

/// What each member has counted, and when it has answered; or why it has not.
type Counts = BTreeMap<String, Result<(Instant, Vec<CallerLoad>), String>>;

/// The rates of one measurement, in units a second.
struct Rates {
    /// The busiest first.
    callers: Vec<CallerLoad>,
    /// The members that are left out, each with the cause.
    missing: BTreeMap<String, String>,
}

pub(crate) async fn run(args: &TopArgs, output: Output) -> Outcome<Exit> {
    let probe = Probe::new(&endpoints::resolve(&args.cluster)?);
    let cluster = look(&probe).await;
    connect::check_access(&probe, &cluster)?;
    if let Some(failure) = cluster.failure().filter(|_| cluster.answering.is_empty()) {
        return Err(failure);
    }
    let mut members = BTreeMap::from_iter(cluster.nodes.iter().map(member));
    let mut before = ask(&probe, &members).await;
    loop {
        tokio::time::sleep(MEASURED).await;
        let after = ask(&probe, &members).await;
        let rates = Rates::between(&before, &after);
        if !args.watch {
            output.answer_lines(rates.text().lines(), || rates.json());
            return Ok(Exit::Done);
        }
        match output.format {
            Format::Text if std::io::stdout().is_terminal() => {
                print_styled(&format!("{CLEAR}{}", rates.text()))
            }
            Format::Text => print_styled(&rates.text()),
            Format::Json | Format::Jsonl => print_json(&rates.json()),
        }
        // A member may have been replaced.
        if !rates.missing.is_empty() {
            let now = look(&probe).await;
            if !now.answering.is_empty() {
                members = now.nodes.iter().map(member).collect();
            }
        }
        before = after;
    }
}

fn member(node: &NodeView) -> (String, String) {
    (node.name(), node.endpoint.clone())
}

async fn ask(probe: &Probe, members: &BTreeMap<String, String>) -> Counts {
    let mut asked = JoinSet::new();
    for (name, endpoint) in members.clone() {
        let cluster = probe.client(std::slice::from_ref(&endpoint)).cluster();
        asked.spawn(async move {
            let answer = cluster.load(&endpoint).await;
            (name, answer.map(|it| (Instant::now(), it)).map_err(|error| error.to_string()))
        });
    }
    asked.join_all().await.into_iter().collect()
}

impl Rates {
    fn between(before: &Counts, after: &Counts) -> Rates {
        let (mut sums, mut missing) = (BTreeMap::<_, [f64; 5]>::new(), BTreeMap::new());
        for (node, counts) in after {
            let ((began, old), (ended, new)) = match (before.get(node), counts) {
                (Some(Ok(old)), Ok(new)) => (old, new),
                (_, Err(cause)) | (Some(Err(cause)), _) => {
                    missing.insert(node.clone(), cause.clone());
                    continue;
                }
                (None, Ok(_)) => continue,
            };
            let old = BTreeMap::from_iter(old.iter().map(|it| (key(it), figures(it))));
            let seconds = ended.duration_since(*began).as_secs_f64();
            for load in new {
                // Counts that have fallen have begun again.
                let (new, old) = (figures(load), old.get(&key(load)).copied().unwrap_or_default());
                let old =
                    if new.iter().zip(old).all(|(new, old)| *new >= old) { old } else { [0; 5] };
                let sum = sums.entry(key(load)).or_default();
                (0..sum.len()).for_each(|nth| sum[nth] += (new[nth] - old[nth]) as f64 / seconds);
            }
        }
        let rates = sums.into_iter().map(|((caller, namespace), sum)| {
            #[expect(clippy::cast_possible_truncation, reason = "a rate is far below 2^64")]
            let [reads, writes, received_bytes, sent_bytes, refusals] =
                sum.map(|it| it.round() as u64);
            let (caller, namespace) = (caller.to_owned(), namespace.to_owned());
            CallerLoad { caller, namespace, reads, writes, received_bytes, sent_bytes, refusals }
        });
        let mut callers = Vec::from_iter(rates.filter(|it| work(it) > 0));
        callers.sort_by_key(|it| std::cmp::Reverse(work(it)));
        Rates { callers, missing }
    }

    fn text(&self) -> String {
        let named = |name: &str, or: &str| if name.is_empty() { or } else { name }.to_owned();
        let rows = self.callers.iter().take(ROWS_MAX).map(|it| {
            [
                named(&it.caller, "(all others)"),
                named(&it.namespace, "-"),
                it.reads.to_string(),
                it.writes.to_string(),
                size(it.received_bytes),
                size(it.sent_bytes),
                it.refusals.to_string(),
            ]
        });
        let header = ["CALLER", "NAMESPACE", "READS/S", "WRITES/S", "IN/S", "OUT/S", "REFUSALS/S"];
        let more = self.callers.len().saturating_sub(ROWS_MAX);
        let more = (more > 0).then(|| format!("and {}; see -o json", counted(more, "more row")));
        let missing =
            self.missing.iter().map(|(node, cause)| one_line(&format!("without {node}: {cause}")));
        let table = [Table::new(&header, rows).text()];
        Vec::from_iter(table.into_iter().chain(more).chain(missing)).join("\n")
    }

    fn json(&self) -> Value {
        let caller = |it: &CallerLoad| {
            json!({
                "caller": Some(&it.caller).filter(|it| !it.is_empty()),
                "namespace": Some(&it.namespace).filter(|it| !it.is_empty()),
                "reads_per_s": it.reads,
                "writes_per_s": it.writes,
                "received_bytes_per_s": it.received_bytes,
                "sent_bytes_per_s": it.sent_bytes,
                "refusals_per_s": it.refusals,
            })
        };
        let missing = |(node, cause)| json!({ "node": node, "cause": cause });
        json!({
            "schema": "holdfast.top/v1",
            "callers": Value::from_iter(self.callers.iter().map(caller)),
            "missing": Value::from_iter(self.missing.iter().map(missing)),
        })
    }
}

fn key(load: &CallerLoad) -> (&str, &str) {
    (&load.caller, &load.namespace)
}

fn figures(load: &CallerLoad) -> [u64; 5] {
    [load.reads, load.writes, load.received_bytes, load.sent_bytes, load.refusals]
}
