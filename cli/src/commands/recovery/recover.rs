//! `holdfast recover`: creates a new cluster from the surviving data directory that has the most up-to-date log.

use std::env::temp_dir;
use std::path::PathBuf;

use clap::Args;
use holdfast_client::Reason;
use holdfast_node::ServeError;
use holdfast_node::recovery::{Salvage, Survey, Survivor};
use serde_json::{Value, json};

use super::shared::{ClockArgs, blocking, founded_json, losses_json, losses_lines, next_steps};
use crate::cluster::probe::leader;
use crate::cluster::{Probe, credential, status};
use crate::files::{Scratch, dirs};
use crate::output::{
    Code, Exit, Failure, Format, Outcome, Output, Table, one_line, print_line, shell,
};
use crate::words::{clock_time, node_name};

#[derive(Debug, Args)]
pub(crate) struct RecoverArgs {
    /// The surviving data directories; their nodes must be stopped
    #[arg(id = "survivors", required = true, value_name = "DIR")]
    pub(crate) dirs: Vec<PathBuf>,
    /// An empty directory for the first node of the new cluster [default: only show the plan]
    #[arg(long, value_name = "DIR")]
    pub(crate) into: Option<PathBuf>,
    /// Credential file, to ask running nodes whether the cluster still works [env: HOLDFAST_CREDENTIAL]
    #[arg(long, value_name = "FILE")]
    pub(crate) credential: Option<PathBuf>,
    /// Replace a cluster that was already recovered from these directories; that cluster's writes are lost
    #[arg(long)]
    pub(crate) again: bool,
    /// Skip damaged data, and list what was skipped
    #[arg(long)]
    pub(crate) salvage: bool,
    #[command(flatten)]
    pub(crate) clock: ClockArgs,
}

pub(crate) async fn run(args: &RecoverArgs, output: Output) -> Outcome<Exit> {
    match credential::choose(args.credential.as_deref()) {
        // Tolerate an unusable HOLDFAST_CREDENTIAL: it often names a file in the directory that was just moved aside. A
        // credential is needed only if a node is still running. In that case `check_lost` asks for a credential.
        Err(unusable) if args.credential.is_none() => {
            output.note(&format!("going on without HOLDFAST_CREDENTIAL: {}", unusable.what));
        }
        chosen => drop(chosen?),
    }
    let mut surveys = Vec::new();
    for dir in &args.dirs {
        // Open the directories one at a time, because each takes as much memory as a node.
        let survey = |offline: Survivor| Ok(offline.survey().clone());
        surveys.push(read(dirs::data_dir(dir)?, output, survey).await?);
    }
    let best = best(&surveys)?;
    check_lost(best).await?;
    if let Some(new) = surveys.iter().find_map(|survey| survey.recovered_as.as_ref())
        && !args.again
    {
        return Err(Failure::new(Code::Replaced, "the cluster has already been recovered")
            .cause(format!("cluster {new} continues it, and may have newer writes"))
            .help("use the directories of that cluster; if they are all lost, add --again"));
    }
    let salvage = borrow_bodies(args, &surveys, best, output).await?;
    let losses = best.losses.accept(&best.data_dir, &salvage)?;
    if output.format == Format::Text {
        plan(&surveys, best).split('\n').for_each(print_line);
    }
    let mut json = json!({
        "schema": "holdfast.recover/v1",
        "cluster_id": best.cluster_id,
        "directories": surveys.iter().map(survey_json).collect::<Value>(),
        "best": survey_json(best),
        "lost": losses_json(&losses),
        "never_start_again": best.members.iter().map(|(id, endpoint)| {
            json!({ "node": node_name(*id), "endpoint": endpoint })
        }).collect::<Value>(),
    });
    let Some(into) = &args.into else {
        let again = if args.again { " --again" } else { "" };
        let flag = if args.salvage { " --salvage" } else { "" };
        // The other directories may have object bodies that are missing from the best directory.
        let needed = surveys.iter().filter(|survey| *survey == best || losses != best.losses);
        let dirs = needed.map(|survey| shell::path(&survey.data_dir)).collect::<Vec<_>>().join(" ");
        let line = format!("holdfast recover {dirs} --into EMPTY-DIR{again}{flag}");
        let mut lines = losses_lines(&losses);
        lines.extend([
            "This is only the plan.".to_owned(),
            String::new(),
            format!("  Recover   {line}"),
        ]);
        output.answer_lines(lines, || json);
        return Ok(Exit::Done);
    };
    let (from, into) = (best.data_dir.clone(), dirs::data_dir(into)?);
    let clock = args.clock.chosen();
    let recover = move || {
        Survivor::open(&from, |mut offline| {
            Ok((offline.salvage(salvage)?, offline.recover(&into, clock)?))
        })
    };
    let (losses, founded) = blocking(output, "recovering", recover).await?;
    json["lost"] = losses_json(&losses);
    json["new_cluster"] = founded_json(&founded);
    let mut lines = losses_lines(&losses);
    lines.extend(format!("Recovered. {}", next_steps(&founded)).lines().map(str::to_owned));
    output.answer_lines(lines, || json);
    Ok(Exit::Done)
}

async fn read<T: Send + 'static>(
    dir: PathBuf,
    output: Output,
    work: impl FnOnce(Survivor) -> Result<T, ServeError> + Send + 'static,
) -> Outcome<T> {
    let read = move || {
        let mut scratch = None;
        let copy = || Ok(scratch.insert(Scratch::create(&temp_dir())?).path().join("copy"));
        Survivor::read(&dir, copy, work)
    };
    blocking(output, "reading the directory", read).await
}

/// Searches the other directories for object bodies that are missing from the best directory.
async fn borrow_bodies(
    args: &RecoverArgs,
    surveys: &[Survey],
    best: &Survey,
    output: Output,
) -> Outcome<Salvage> {
    let mut salvage = Salvage::new(args.salvage);
    for other in surveys.iter().filter(|other| *other != best && !best.losses.objects.is_empty()) {
        let losses = best.losses.clone();
        let lend = move |offline: Survivor| {
            offline.lend(&losses, &mut salvage);
            Ok(salvage)
        };
        salvage = read(other.data_dir.clone(), output, lend).await?;
    }
    Ok(salvage)
}

/// The directory with the most complete log.
fn best(surveys: &[Survey]) -> Outcome<&Survey> {
    let best = surveys.iter().max_by_key(|survey| {
        (survey.term, survey.index, survey.losses.entries.is_none(), survey.losses.is_empty())
    });
    let best = best.ok_or_else(|| Failure::bug("no directory to recover"))?;
    let Some(other) = surveys.iter().find(|other| other.cluster_id != best.cluster_id) else {
        return Ok(best);
    };
    let [one, other] = [best, other]
        .map(|survey| format!("{} to {}", survey.data_dir.display(), survey.cluster_id));
    Err(Failure::new(Code::ForeignCluster, "the directories belong to two clusters")
        .cause(format!("{one}, and {other}"))
        .help("name the directories of one cluster only"))
}

/// Refuses to replace a working cluster, because recovery would stop that cluster and lose its newer writes.
async fn check_lost(best: &Survey) -> Outcome<()> {
    let endpoints: Vec<String> = best.members.values().cloned().collect();
    let probe = Probe::new(&endpoints);
    let mut answers = probe.answering().await;
    if let Some(refusal) = probe.refusal() {
        let (code, way_in) = match refusal.known_reason() {
            Some(Reason::ForeignUser) => (Code::ForeignUser, "run this command as root"),
            _ => (Code::Unauthenticated, "name any credential of the cluster with --credential"),
        };
        return Err(Failure::new(code, "a node is running, and the cluster may still work")
            .cause(refusal.to_string())
            .help(format!("{way_in}, or stop that node")));
    }
    let mut clusters = answers.iter().map(|status| &status.header.cluster_id);
    if let Some(new) = clusters.find(|cluster| best.is_replaced_by(cluster)) {
        return Err(Failure::new(Code::Replaced, "the cluster has already been recovered")
            .cause(format!("cluster {new} replaces it, and a second recovery would stop that one"))
            .help("join the new cluster with an empty directory"));
    }
    answers.retain(|status| status.header.cluster_id == best.cluster_id);
    let ready: Vec<_> = answers.iter().filter(|status| status.ready).cloned().collect();
    let leader = match leader(&ready) {
        Some(leader) => Some(leader.header.node_id),
        None if answers.is_empty() => None,
        None if ready.is_empty() => status::look(&probe).await.cluster().slow_leader(),
        // A ready follower may have a leader that this machine cannot reach, so ask the nodes who leads.
        None => status::look(&probe).await.leader,
    };
    let Some(leader) = leader else { return Ok(()) };
    Err(Failure::new(Code::ClusterExists, "the cluster still works, and needs no recovery")
        .cause(format!("{} leads it, with a majority", node_name(leader)))
        .help("start this node again, or replace dead nodes with holdfast members replace. To recover anyway, stop all nodes first"))
}

fn plan(surveys: &[Survey], best: &Survey) -> String {
    let time = |survey: &Survey| survey.unix_ms.map_or("unknown".to_owned(), clock_time);
    let rows = surveys.iter().map(|survey| {
        let [term, index, revision] =
            [survey.term, survey.index, survey.revision].map(|number| number.to_string());
        let dir = survey.data_dir.display().to_string();
        [node_name(survey.node_id), term, index, revision, time(survey), dir]
    });
    let table = Table::new(&["NODE", "TERM", "INDEX", "REVISION", "TIME", "DIRECTORY"], rows);
    let cut_short = surveys.iter().filter(|survey| *survey != best).filter_map(|survey| {
        let (node, entries) = (node_name(survey.node_id), survey.losses.entries.as_ref()?);
        Some(format!("{node} has lost {entries}.\n"))
    });
    let members =
        best.members.iter().map(|(id, at)| format!("{} at {}", node_name(*id), one_line(at)));
    format!(
        "{}\n\n{}{} has the most. Writes after revision {} (time: {}) may be missing.\n\
         After a recovery, these nodes must never start again with their old directories, because together \
         they are a majority of the old cluster: {}.\n",
        table.text().trim_end(),
        cut_short.collect::<String>(),
        node_name(best.node_id),
        best.revision,
        time(best),
        members.collect::<Vec<_>>().join(", ")
    )
}

fn survey_json(survey: &Survey) -> Value {
    json!({
        "node": node_name(survey.node_id),
        "data_dir": survey.data_dir.to_string_lossy(),
        "term": survey.term.to_string(),
        "index": survey.index.to_string(),
        "revision": survey.revision.to_string(),
        "unix_ms": survey.unix_ms.map(|ms| ms.to_string()),
        "lost": losses_json(&survey.losses),
    })
}
