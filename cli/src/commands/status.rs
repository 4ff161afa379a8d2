//! `holdfast status`: prints a one-screen verdict on the cluster's health.

use std::io::IsTerminal as _;
use std::time::Duration;

use clap::Args;
use holdfast_client::Error;
use holdfast_client::health::AlarmKind;
use holdfast_client::namespaces::NamespaceUsage;
use holdfast_network::Rules;
use holdfast_proto::v1::Security;
use holdfast_report::namespaces::ABSENT;
use holdfast_report::schema::cluster::{add_backup, add_security};
use holdfast_report::schema::namespaces::add_withheld;
use serde_json::Value;

use super::namespace::{largest_line, withheld_lines};
use super::stray;
use crate::cluster::plugin::{self, Report};
use crate::cluster::status::json::json;
use crate::cluster::status::text::text;
use crate::cluster::status::{Assessment, look};
use crate::cluster::{ClusterArgs, Probe, connect, credential, endpoints};
use crate::output::{
    Exit, Format, Outcome, Output, one_line, print_json, print_line, print_styled,
};
use crate::playground::local::faults::Faults;
use crate::playground::local::network;
use crate::playground::local::network::text::condition;
use crate::words::{clock_time, human};

/// How often `--watch` refreshes.
const WATCH_EVERY: Duration = Duration::from_secs(1);
/// Moves to the upper left corner and clears the screen (ECMA-48: CUP, ED).
pub(super) const CLEAR: &str = "\x1b[H\x1b[2J";

#[derive(Debug, Args)]
pub(crate) struct StatusArgs {
    #[command(flatten)]
    pub(crate) cluster: ClusterArgs,
    /// Refresh every second
    #[arg(short, long)]
    pub(crate) watch: bool,
    /// Show the machines, unowned change sources, Buildbot masters and polls of this namespace [default: the
    /// credential's namespace if it has only one, else "default"]
    #[arg(long, env = "HOLDFAST_NAMESPACE", default_value = "", hide_default_value = true)]
    pub(crate) namespace: String,
}

/// Prints the verdict once. With `--watch`, keeps printing the verdict until the user interrupts the command.
pub(crate) async fn run(args: &StatusArgs, output: Output) -> Outcome<Exit> {
    let endpoints = endpoints::resolve(&args.cluster)?;
    let probe = Probe::new(&endpoints);
    stray::check_namespace(&probe.client(&endpoints).with_local_reads(), &args.namespace).await?;
    if args.watch {
        return watch(&probe, args, output).await;
    }
    let (assessment, faults) = tokio::join!(look(&probe), Faults::injected_in(&args.cluster));
    connect::check_access(&probe, &assessment)?;
    let security = security(&probe, &assessment).await;
    let condition = faults.rules.as_ref().and_then(condition);
    match (output.format, assessment.failure()) {
        (Format::Text, Some(failure)) => Err(faults.explain(failure)),
        (_, failure) => {
            let (report, backup, namespaces) = match failure {
                Some(_) => (None, None, Namespaces::default()),
                None => {
                    let report = plugin_report(&probe, &assessment, &args.namespace);
                    let (backup, namespaces) = (
                        last_backup(&probe, &assessment),
                        Namespaces::read(&probe, &assessment, &args.namespace),
                    );
                    let (report, backup, namespaces) = tokio::join!(report, backup, namespaces);
                    // The time of the last backup does not affect the health verdict, so ignore a failure to read that
                    // time.
                    (report, backup.unwrap_or_default(), namespaces)
                }
            };
            let mut lines = vec![text(&assessment, site_sources(report.as_ref()))];
            lines.extend(namespaces.lines(report.as_ref()));
            lines.extend(security_line(security));
            lines.extend(backup.map(backup_line));
            lines.extend(condition.map(|c| format!("network  {c}")));
            lines.extend(plugin_lines(report.as_ref()));
            output.answer_lines(lines.join("\n").lines(), || {
                let mut json = with_network(json(&assessment), faults.rules.as_ref());
                add_security(&mut json, security);
                plugin::json::add_to_status(&mut json, report.as_ref());
                add_backup(&mut json, backup);
                add_withheld(&mut json, &namespaces.withholding);
                json
            });
            Ok(assessment.exit())
        }
    }
}

/// What `status` says about namespaces. It never affects the verdict or the exit code.
#[derive(Default)]
struct Namespaces {
    /// The line that names the largest ones, if the state is near its quota.
    largest: Option<String>,
    withholding: Vec<NamespaceUsage>,
    /// The chosen one, if the cluster does not list it.
    unlisted: Option<String>,
}

impl Namespaces {
    /// Leaves out what the nodes do not tell in time, or what their release cannot tell.
    async fn read(probe: &Probe, assessment: &Assessment, chosen: &str) -> Namespaces {
        let cluster = probe.client(&assessment.answering).with_local_reads().cluster();
        let chosen = credential::namespace(chosen);
        let is_unlisted =
            async { chosen != "default" && matches!(cluster.namespace(chosen).await, Ok(None)) };
        let (withholding, is_unlisted) = tokio::join!(cluster.withholding(), is_unlisted);
        let (withholding, unlisted) =
            (withholding.unwrap_or_default(), is_unlisted.then(|| chosen.to_owned()));
        let of_quota = [AlarmKind::QuotaNear, AlarmKind::QuotaFull];
        let largest = match assessment.alarms.iter().any(|(_, it)| of_quota.contains(&it.kind)) {
            true => cluster.namespaces().await.ok().and_then(largest_line),
            false => None,
        };
        Namespaces { largest, withholding, unlisted }
    }

    fn lines(&self, report: Option<&Report>) -> Vec<String> {
        // A namespace that the credential may not read is not listed either, but it has no report.
        let absent = self.unlisted.as_ref().filter(|_| report.is_some());
        let absent = absent.map(|name| one_line(&format!("namespace {name} {ABSENT}")));
        self.largest
            .iter()
            .cloned()
            .chain(withheld_lines(&self.withholding))
            .chain(absent)
            .collect()
    }
}

/// Returns the lowest security level among the nodes that answer.
pub(super) async fn security(probe: &Probe, assessment: &Assessment) -> Security {
    let mut asked = tokio::task::JoinSet::new();
    for endpoint in &assessment.answering {
        let (trust, endpoint) =
            (probe.client(std::slice::from_ref(endpoint)).trust(), endpoint.clone());
        asked.spawn(async move { trust.security(&endpoint).await });
    }
    asked.join_all().await.into_iter().flatten().max().unwrap_or_default()
}

fn security_line(security: Security) -> Option<String> {
    let warning = "insecure network: no TLS and no credentials; see holdfast help trust secure";
    (security == Security::Insecure).then(|| warning.to_owned())
}

/// Reads the Buildbot masters' reports; `None` on an error or timeout. They never affect the verdict or exit code.
async fn plugin_report(probe: &Probe, assessment: &Assessment, namespace: &str) -> Option<Report> {
    // Ask only the nodes that have answered, so that we do not wait for the others a second time.
    let client = probe.client(&assessment.answering).with_namespace(namespace).with_local_reads();
    plugin::read::report(&client, probe.patience()).await
}

/// If the namespace has a Buildbot site, counts its owned change sources and all, as the page does.
fn site_sources(report: Option<&Report>) -> Option<(usize, usize)> {
    let report = report.filter(|report| !report.sources.is_empty())?;
    let sites = report.sites();
    (!sites.is_empty()).then(|| plugin::site::count_sources(&sites, &report.sources))
}

fn plugin_lines(report: Option<&Report>) -> Vec<String> {
    report.map(|report| plugin::text::status_lines(report, plugin::text::now())).unwrap_or_default()
}

/// Returns the time of the last backup, or `None` if the cluster has no record of a backup.
pub(super) async fn last_backup(
    probe: &Probe,
    assessment: &Assessment,
) -> Result<Option<u64>, Error> {
    probe.client(&assessment.answering).with_local_reads().backups().last_unix_ms().await
}

fn backup_line(unix_ms: u64) -> String {
    let age =
        (std::time::UNIX_EPOCH + Duration::from_millis(unix_ms)).elapsed().unwrap_or_default();
    format!("last backup {} ago ({})", human(age), clock_time(unix_ms))
}

fn with_network(mut json: Value, rules: Option<&Rules>) -> Value {
    json["network"] = rules.map_or(Value::Null, network::text::json);
    json
}

async fn watch(probe: &Probe, args: &StatusArgs, output: Output) -> Outcome<Exit> {
    let redraws = output.format == Format::Text && std::io::stdout().is_terminal();
    let mut assessment = look(probe).await;
    connect::check_access(probe, &assessment)?;
    loop {
        let security = security(probe, &assessment).await;
        let (mut report, mut namespaces) = (None, Namespaces::default());
        if assessment.failure().is_none() {
            (report, namespaces) = tokio::join!(
                plugin_report(probe, &assessment, &args.namespace),
                Namespaces::read(probe, &assessment, &args.namespace)
            );
        }
        match output.format {
            Format::Text => {
                let text = match assessment.failure() {
                    Some(failure) => {
                        Faults::injected_in(&args.cluster).await.explain(failure).to_text()
                    }
                    None => text(&assessment, site_sources(report.as_ref())),
                };
                // `print_styled` passes control characters through. That is safe, as `text` is already escaped.
                print_styled(&format!("{}{text}", if redraws { CLEAR } else { "" }));
                namespaces.lines(report.as_ref()).iter().for_each(|line| print_line(line));
                security_line(security).iter().for_each(|line| print_line(line));
                plugin_lines(report.as_ref())
                    .iter()
                    .flat_map(|block| block.split('\n'))
                    .for_each(print_line);
            }
            // `--watch` prints one JSON object per line, with `--output json` as well as `jsonl`.
            Format::Json | Format::Jsonl => {
                let mut json = json(&assessment);
                add_security(&mut json, security);
                plugin::json::add_to_status(&mut json, report.as_ref());
                add_withheld(&mut json, &namespaces.withholding);
                print_json(&json);
            }
        }
        tokio::time::sleep(WATCH_EVERY).await;
        assessment = look(probe).await;
    }
}

#[cfg(test)]
mod tests {
    //! Tests of what `status` adds to its output when a local cluster has cut or delayed links.

    use super::*;
    use crate::cluster::status::testing::Scene;

    #[test]
    fn a_network_that_is_cut_is_told() {
        let mut rules = Rules::default();
        rules.cut(&[1].into(), &[2].into());
        let whole = Scene::healthy().assess();
        assert_eq!(with_network(json(&whole), Some(&rules))["network"]["cuts"][0]["from"], "n1");
        assert_eq!(with_network(json(&whole), None)["network"], Value::Null);
    }
}
