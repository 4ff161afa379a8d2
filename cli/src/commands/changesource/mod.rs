//! `holdfast changesource`: lists, claims, moves, groups and removes change sources.

pub(super) mod claim;
mod claim_args;
mod group;
mod hand_over;
mod holder;

use std::collections::BTreeMap;

use clap::{Args, Subcommand};
use holdfast_client::ChangeSource;
use holdfast_node::schema;
use serde_json::{Value, json};

use super::remove;
use crate::cluster::plugin::{self, SourceReport};
use crate::cluster::{CallArgs, Connection, ReadArgs};
use crate::output::{Exit, Format, Outcome, Output, Table, or_dash};
use claim::{claim, owner_cells, release, source_json};
use claim_args::ClaimArgs;
use group::GroupVerb;

/// The JSON key under which `list` puts the change sources of masters that share a database. These sources have no id
/// or fence, so they cannot go in the `changesources` array, where scripts expect both fields in every row.
const SHARED_MEMBER: &str = "shared_changesources";

#[derive(Debug, Args)]
pub(crate) struct ChangesourceArgs {
    #[command(flatten)]
    pub(crate) call: CallArgs,
    #[command(subcommand)]
    pub(crate) verb: ChangesourceVerb,
}

#[derive(Debug, Subcommand)]
pub(crate) enum ChangesourceVerb {
    /// List the change sources, their owners and their last polls
    #[command(visible_alias = "ls")]
    List {
        /// Only change sources of this master
        #[arg(long, value_name = "MASTER")]
        master: Option<String>,
        /// Only change sources that have an owner
        #[arg(long, conflicts_with = "free")]
        owned: bool,
        /// Only change sources that have no owner
        #[arg(long)]
        free: bool,
        /// Only change sources of masters that share a database; -o jsonl omits them without this flag
        #[arg(long)]
        shared: bool,
        #[command(flatten)]
        read: ReadArgs,
    },
    /// Claim a change source, or exit 1 if it is owned; with a command, wait for it and run the command as its owner
    Claim(ClaimArgs),
    /// Release a change source
    Release {
        /// The change source
        name: String,
        /// Release only if the current claim has this fencing token; exit 1 otherwise
        #[arg(long, value_name = "N")]
        fence: Option<u64>,
    },
    /// Move a change source to a master that waits for it; otherwise exit 1
    Move {
        /// The change source
        name: String,
        /// The new owner. If the claim has no lease and nobody waits, this can be any known master, even an inactive one
        master: String,
    },
    /// Remove a change source; exit 1 if a live lease owns or awaits it
    #[command(visible_aliases = ["rm", "del", "delete"])]
    Remove {
        /// The change source
        name: String,
    },
    /// Manage groups of change sources that are always owned together
    Group {
        #[command(subcommand)]
        verb: GroupVerb,
    },
}

/// Which change sources `list` shows.
#[derive(Debug, Clone, Copy)]
struct Filter<'a> {
    master: Option<&'a str>,
    /// `Some(true)` selects the owned change sources, and `Some(false)` the free ones.
    is_owned: Option<bool>,
    is_shared_only: bool,
}

/// A change source recorded in the cluster, with the plug-in's report about it.
type Recorded<'a> = (&'a ChangeSource, Option<&'a SourceReport>);

/// Runs `holdfast changesource …`.
pub(crate) async fn run(args: &ChangesourceArgs, output: Output) -> Outcome<Exit> {
    if let ChangesourceVerb::Claim(claim) = &args.verb
        && let operands @ (_, [_, ..]) = claim.operands()?
    {
        return holder::run(&args.call, claim, operands, output).await;
    }
    let connection = Connection::open(&args.call, output).await?;
    let done = match &args.verb {
        ChangesourceVerb::List { master, owned, free, shared, read } => {
            let is_owned = (*owned || *free).then_some(*owned);
            let filter = Filter { master: master.as_deref(), is_owned, is_shared_only: *shared };
            list(&connection.reading(read.local), filter, output).await
        }
        ChangesourceVerb::Claim(args) => claim(&connection, args, output).await,
        ChangesourceVerb::Release { name, fence } => {
            release(&connection, name, *fence, output).await
        }
        ChangesourceVerb::Move { name, master } => {
            hand_over::run(&connection, name, master, output).await
        }
        ChangesourceVerb::Remove { name } => remove(&connection, name, output).await,
        ChangesourceVerb::Group { verb } => group::run(&connection, verb, output).await,
    };
    connection.close().await;
    done.map(|()| Exit::Done)
}

async fn remove(connection: &Connection, name: &str, output: Output) -> Outcome<()> {
    let id = claim::find(connection, name).await?.id;
    remove::call(connection, connection.client.removal().remove_change_source(id)).await?;
    remove::done(connection, output, ("holdfast.changesource.remove/v1", "changesource"), name, id);
    Ok(())
}

async fn list(connection: &Connection, filter: Filter<'_>, output: Output) -> Outcome<()> {
    let sources = connection.client.change_sources();
    let mut found = connection.call(sources.list(None, None)).await?;
    let reports = connection.call(plugin::read::sources(&connection.client, &found)).await?;
    if filter.is_shared_only {
        found.clear();
    } else if filter.is_owned.is_some() {
        found = connection.call(sources.list(filter.is_owned, None)).await?;
    }
    if let Some(master) = filter.master {
        found.retain(|s| s.claimant.as_ref().is_some_and(|c| c.master_name == master));
    }
    let by_name: BTreeMap<&str, &SourceReport> =
        reports.iter().map(|report| (report.name.as_str(), report)).collect();
    let found: Vec<_> = found.iter().map(|s| (s, by_name.get(s.name.as_str()).copied())).collect();
    let shared: Vec<_> = reports
        .iter()
        .filter(|s| s.is_shared)
        .filter(|s| filter.is_owned.is_none_or(|is_owned| is_owned == s.master.is_some()))
        .filter(|s| filter.master.is_none_or(|master| s.master.as_deref() == Some(master)))
        .collect();
    let (rows, warnings) = list_text(&found, &shared);
    let with_poll = |(source, report): &Recorded<'_>| {
        let mut object = source_json(source);
        plugin::json::add_to_source(&mut object, *report);
        object
    };
    let found: Vec<Value> = found.iter().map(with_poll).collect();
    let shared: Vec<Value> = shared.into_iter().map(plugin::json::source).collect();
    let schema = schema::CHANGESOURCES;
    if filter.is_shared_only {
        output.list("holdfast.changesources.shared/v1", SHARED_MEMBER, &rows, shared);
    } else if output.format == Format::Jsonl {
        output.list(schema, "changesources", &rows, found);
    } else {
        output.answer_lines(
            rows.text().lines(),
            || json!({ "schema": schema, "changesources": found, SHARED_MEMBER: shared }),
        );
    }
    warnings.iter().flat_map(|warning| warning.lines()).for_each(|line| output.note(line));
    Ok(())
}

/// The table of `list`, and the warnings about its rows.
fn list_text(found: &[Recorded<'_>], shared: &[&SourceReport]) -> (Table, Vec<String>) {
    let mut listed = Vec::new();
    // A source that moved to a shared Buildbot database leaves an old, unowned record in the cluster. Skip it.
    for (source, report) in found.iter().filter(|(_, r)| !r.is_some_and(|r| r.is_shared)) {
        let [owner, fence, left] = owner_cells(source.claimant.as_ref());
        let group = or_dash(source.group.as_ref());
        listed.push((vec![source.name.clone(), owner, fence, left, group], *report));
    }
    for report in shared {
        let cells = [Some(&report.name), report.master.as_ref(), None, None, None];
        listed.push((cells.map(or_dash).to_vec(), Some(*report)));
    }
    let reports: Vec<&SourceReport> = listed.iter().filter_map(|(_, report)| *report).collect();
    let has_polls = reports.iter().any(|report| report.has_poll());
    let mut header = vec!["CHANGESOURCE", "OWNER", "FENCE", "LEASE LEFT", "GROUP"];
    header.extend(has_polls.then_some("LAST POLL"));
    let now = plugin::text::now();
    let rows = listed.into_iter().map(|(cells, report)| {
        let poll = || or_dash(report.map(|report| plugin::text::last_poll(report, now)));
        cells.into_iter().chain(has_polls.then(poll))
    });
    (Table::new(&header, rows), plugin::text::warnings(reports, now))
}
