//! `holdfast recover`: compares the directories that have survived, and makes a new cluster of the best one.

use std::env::temp_dir;

use holdfast_node::rescue::{Survey, Survivor};
use serde_json::{Value, json};

use super::form::quoted;
use super::restore::{blocking, founded_json, next_steps};
use crate::args::RecoverArgs;
use crate::codes::{Code, Exit};
use crate::errors::{Failure, Outcome};
use crate::home;
use crate::names::node_name;
use crate::output::{Format, Output, one_line, print_line, table, table_text};
use crate::probe::{Probe, leader};
use crate::scratch::Scratch;
use crate::units::clock_time;

pub(crate) async fn run(args: &RecoverArgs, output: Output) -> Outcome<Exit> {
    crate::credential::choose(args.credential.as_deref())?;
    let mut surveys = Vec::new();
    for dir in &args.survivors {
        let dir = home::data_dir(dir)?;
        // One at a time: each takes the memory of a node.
        let survey = move || {
            let mut scratch = None;
            let copy = || Ok(scratch.insert(Scratch::create(&temp_dir())?).path().join("copy"));
            let survivor = Survivor::read(&dir, copy)?;
            Ok(survivor.survey().clone())
        };
        surveys.push(blocking(output, "reading the directory", survey).await?);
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
    if output.format == Format::Text {
        print_line(&plan(&surveys, best));
    }
    let mut json = json!({
        "schema": "holdfast.recover/v1",
        "cluster_id": best.cluster_id,
        "directories": surveys.iter().map(survey_json).collect::<Value>(),
        "best": survey_json(best),
        "never_start_again": best.members.iter().map(|(id, endpoint)| {
            json!({ "node": node_name(*id), "endpoint": endpoint })
        }).collect::<Value>(),
    });
    let Some(into) = &args.into else {
        let again = if args.again { " --again" } else { "" };
        let line = format!("holdfast recover {} --into EMPTY-DIR{again}", quoted(&best.data_dir));
        output.answer(&format!("This is only the plan.\n\n  Recover   {line}"), || json);
        return Ok(Exit::Done);
    };
    let (from, into) = (best.data_dir.clone(), home::data_dir(into)?);
    let clock = args.clock.chosen();
    let recover = move || Survivor::open(&from)?.recover(&into, clock);
    let founded = blocking(output, "recovering", recover).await?;
    json["new_cluster"] = founded_json(&founded);
    output.answer(&format!("Recovered. {}", next_steps(&founded)), || json);
    Ok(Exit::Done)
}

/// The directory with the most complete log.
fn best(surveys: &[Survey]) -> Outcome<&Survey> {
    let best = surveys.iter().max_by_key(|survey| (survey.term, survey.index));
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

/// Refuses to replace a cluster that still works: that would stop it, and lose its newer writes.
async fn check_lost(best: &Survey) -> Outcome<()> {
    let endpoints: Vec<String> = best.members.values().cloned().collect();
    let probe = Probe::new(&endpoints);
    let mut answers = probe.answering().await;
    if let Some(refusal) = probe.refusal() {
        return Err(Failure::new(
            Code::Unauthenticated,
            "a node is running, and the cluster may still work",
        )
        .cause(refusal.to_string())
        .help("name any credential of the cluster with --credential, or stop that node"));
    }
    let mut clusters = answers.iter().map(|status| &status.header.cluster_id);
    if let Some(new) = clusters.find(|cluster| best.is_replaced_by(cluster)) {
        return Err(Failure::new(Code::Replaced, "the cluster has already been recovered")
            .cause(format!("cluster {new} replaces it, and a second recovery would stop that one"))
            .help("join the new cluster with an empty directory"));
    }
    answers.retain(|status| status.header.cluster_id == best.cluster_id && status.ready);
    let leader = match leader(&answers) {
        Some(leader) => Some(leader.header.node_id),
        None if answers.is_empty() => None,
        // A follower is ready, so only this machine may be unable to reach the leader.
        None => crate::status::look(&probe).await.leader,
    };
    let Some(leader) = leader else { return Ok(()) };
    Err(Failure::new(Code::ClusterExists, "the cluster still works, and needs no recovery")
        .cause(format!("{} leads it, with a majority", node_name(leader)))
        .help("start this node again, or replace dead nodes with holdfast members replace"))
}

fn plan(surveys: &[Survey], best: &Survey) -> String {
    let time = |survey: &Survey| survey.unix_ms.map_or("unknown".to_owned(), clock_time);
    let mut rows = table(&["NODE", "TERM", "INDEX", "REVISION", "TIME", "DIRECTORY"]);
    for survey in surveys {
        let [term, index, revision] =
            [survey.term, survey.index, survey.revision].map(|number| number.to_string());
        let dir = survey.data_dir.display().to_string();
        rows.add_row([node_name(survey.node_id), term, index, revision, time(survey), dir]);
    }
    let members =
        best.members.iter().map(|(id, at)| format!("{} at {}", node_name(*id), one_line(at)));
    format!(
        "{}\n\n{} has the most. Writes after revision {} (time: {}) may be missing.\n\
         After a recovery, these nodes must never start again with their old directories, because together \
         they are a majority of the old cluster: {}.\n",
        table_text(&rows).trim_end(),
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
    })
}
