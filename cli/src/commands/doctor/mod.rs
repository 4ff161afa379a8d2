//! `holdfast doctor`: runs an operator's usual checks, and prints each finding with its remedy.
//!
//! The exit code is the same as for `status`, with one exception: it is 1 if the cluster is healthy but a check warns.
//! Notes do not affect the exit code.

mod checks;
#[cfg(test)]
mod tests;

use std::time::{Duration, Instant, UNIX_EPOCH};

use holdfast_proto::v1::Security;
use holdfast_report::diagnosis::{Backup, Finding, Level};
use holdfast_report::schema;
use holdfast_report::words::size;
use serde_json::{Value, json};

use super::status::{last_backup, security};
use crate::cluster::status::{self, Assessment, NodeView};
use crate::cluster::{ClusterArgs, Probe, connect, endpoints};
use crate::output::{Code, Exit, Outcome, Output, Table, one_line, or_dash};
use crate::playground::local::faults::Faults;
use crate::words::{counted, fine, fine_millis, human, member_role, millis, node_name};

pub(crate) const EXIT_CODES: &str = "\
Exit codes:
  0    healthy, and no check warns
  1    healthy, but a check warns
  Otherwise as holdfast status: 6 degraded, 4 no quorum, 3 no node answered, 8 two clusters";

/// What `doctor` has learned about the cluster. All checks work on this data.
#[derive(Debug)]
struct Facts {
    cluster: Assessment,
    security: Security,
    backup: Backup,
    /// The cuts, delays and pauses of a local cluster, with the commands that undo them.
    faults: Option<String>,
}

/// Runs all checks and prints the findings.
pub(crate) async fn run(args: &ClusterArgs, output: Output) -> Outcome<Exit> {
    let (began, probe) = (Instant::now(), Probe::new(&endpoints::resolve(args)?));
    let (cluster, faults) = tokio::join!(status::look(&probe), Faults::injected_in(args));
    connect::check_access(&probe, &cluster)?;
    if let Some(failure) = cluster.failure().filter(|failure| failure.code != Code::NoQuorum) {
        return Err(faults.explain(failure));
    }
    let (security, backup) =
        tokio::join!(security(&probe, &cluster), last_backup(&probe, &cluster));
    let age = |unix_ms| (UNIX_EPOCH + Duration::from_millis(unix_ms)).elapsed().unwrap_or_default();
    let backup = match backup {
        Ok(Some(unix_ms)) => Backup::Age(age(unix_ms)),
        Ok(None) => Backup::Never,
        Err(_) => Backup::Unknown,
    };
    let facts = Facts { cluster, security, backup, faults: faults.sentence() };
    let (findings, took) = (checks::findings(&facts), began.elapsed());
    output.answer_lines(text(&facts.cluster, &findings, took).lines(), || {
        json(&facts, &findings, took)
    });
    Ok(exit(&facts.cluster, &findings))
}

fn exit(cluster: &Assessment, findings: &[Finding]) -> Exit {
    let warns = findings.iter().any(|finding| finding.level != Level::Note);
    if warns && cluster.exit() == Exit::Done { Exit::No } else { cluster.exit() }
}

fn text(cluster: &Assessment, findings: &[Finding], took: Duration) -> String {
    let level = cluster.cluster().upgrade().map(|it| format!("\n{}", one_line(&it.text())));
    let mut blocks = vec![node_table(cluster) + &level.unwrap_or_default()];
    let links = cluster.links().count();
    blocks.extend((links > 0).then(|| status::text::link_table(cluster)));
    blocks.extend(findings.iter().map(|Finding { level, what, help, .. }| {
        format!("{:>7}: {}\n   help: {}", level.name(), one_line(what), one_line(help))
    }));
    let count = |level: Level| {
        let count = findings.iter().filter(|finding| finding.level == level).count();
        (count > 0).then(|| counted(count, level.name()))
    };
    let counts: Vec<String> =
        [Level::Problem, Level::Warning, Level::Note].into_iter().filter_map(count).collect();
    blocks.push(format!(
        "Checked {} and {} in {}: {}.\n{}",
        counted(cluster.nodes.len(), "node"),
        counted(links, "link"),
        human(took),
        if counts.is_empty() { "no findings".to_owned() } else { counts.join(", ") },
        cluster.cluster().headline(),
    ));
    blocks.join("\n\n")
}

fn node_table(cluster: &Assessment) -> String {
    let rows = cluster.nodes.iter().map(|node| {
        let report = node.report.as_ref();
        let cells = [
            Some(node.name()),
            Some(member_role(node.id == cluster.leader, node.voter).to_owned()),
            Some(node.state.name().to_owned()),
            node.version().map(str::to_owned),
            node.member().sync_time().map(fine),
            report.map(|it| format!("{} of {}", size(it.state_bytes), size(it.quota_bytes))),
            report.and_then(|it| it.disk_free_bytes).map(size),
        ];
        cells.map(or_dash)
    });
    Table::new(&["NODE", "ROLE", "STATE", "VERSION", "SYNC", "DATA", "DISK FREE"], rows).text()
}

fn json(facts: &Facts, findings: &[Finding], took: Duration) -> Value {
    let cluster = &facts.cluster;
    let node = |node: &NodeView| {
        let (mut json, report) = (status::json::node(node), node.report.as_ref());
        json["sync_ms"] = json!(node.member().sync_time().map(fine_millis));
        json["state_bytes"] = json!(report.map(|it| it.state_bytes.to_string()));
        json["quota_bytes"] = json!(report.map(|it| it.quota_bytes.to_string()));
        json["disk_free_bytes"] =
            json!(report.and_then(|it| Some(it.disk_free_bytes?.to_string())));
        json["settings"] = json!(report.map(|it| &it.settings));
        json
    };
    let finding = |Finding { level, check, what, help }: &Finding| json!({ "level": level.name(), "check": check, "what": what, "help": help });
    json!({
        "schema": "holdfast.doctor/v1",
        "verdict": cluster.verdict.name(),
        "can_lose": cluster.can_lose,
        "leader": cluster.leader.map(node_name),
        "findings": findings.iter().map(finding).collect::<Vec<_>>(),
        "nodes": cluster.nodes.iter().map(node).collect::<Vec<_>>(),
        "links": schema::cluster::links(&cluster.cluster()),
        "backup_age_ms": match facts.backup {
            Backup::Age(age) => Some(millis(age)),
            Backup::Never | Backup::Unknown => None,
        },
        "took_ms": millis(took),
    })
}
