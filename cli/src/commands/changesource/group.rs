//! `holdfast changesource group`: manages groups. All change sources in a group are owned by the same master.
//!
//! A group exists as long as it contains a change source. Its members can change only while no master owns the group.

use std::collections::BTreeMap;

use clap::Subcommand;
use holdfast_client::{ChangeSource, Reason};
use serde_json::{Value, json};

use super::claim::{claim_text, claimant_json, find, owner_cells, release_line};
use super::limits;
use crate::cluster::{Connection, ReadArgs};
use crate::output::{Code, Failure, Outcome, Output, Table};

#[derive(Debug, Subcommand)]
pub(crate) enum GroupVerb {
    /// List the groups with their change sources and owners
    #[command(visible_alias = "ls")]
    List {
        #[command(flatten)]
        read: ReadArgs,
    },
    /// Add a change source to a group; exit 1 if the source or the group has an owner
    Join {
        /// The change source; created if it does not exist
        name: String,
        /// The group; created if it does not exist
        group: String,
    },
    /// Remove a change source from its group; exit 1 if it has an owner
    Leave {
        /// The change source
        name: String,
    },
}

/// Runs `holdfast changesource group …`.
pub(crate) async fn run(connection: &Connection, verb: &GroupVerb, output: Output) -> Outcome<()> {
    match verb {
        GroupVerb::List { read } => list(&connection.reading(read.local), output).await,
        GroupVerb::Join { name, group } => join(connection, name, group, output).await,
        GroupVerb::Leave { name } => leave(connection, name, output).await,
    }
}

async fn list(connection: &Connection, output: Output) -> Outcome<()> {
    let sources = connection.call(connection.client.change_sources().list(None, None)).await?;
    let groups = by_group(&sources);
    let rows = groups.iter().map(|(group, members)| {
        let [owner, fence, left] = owner_cells(members[0].claimant.as_ref());
        [(*group).to_owned(), owner, fence, left, names(members).join(", ")]
    });
    let rows = Table::new(&["GROUP", "OWNER", "FENCE", "LEASE LEFT", "CHANGESOURCES"], rows);
    let json = groups.iter().map(|(group, members)| group_json(group, members));
    output.list("holdfast.groups/v1", "groups", &rows, json);
    Ok(())
}

/// Collects the change sources by group name. No group is empty, and sources without a group are left out.
fn by_group(sources: &[ChangeSource]) -> BTreeMap<&str, Vec<&ChangeSource>> {
    let mut groups: BTreeMap<&str, Vec<&ChangeSource>> = BTreeMap::new();
    for source in sources {
        if let Some(group) = &source.group {
            groups.entry(group).or_default().push(source);
        }
    }
    groups
}

fn names(members: &[&ChangeSource]) -> Vec<String> {
    members.iter().map(|member| member.name.clone()).collect()
}

fn group_json(group: &str, members: &[&ChangeSource]) -> Value {
    json!({
        "group": group,
        "owner": members[0].claimant.as_ref().map(claimant_json),
        "changesources": names(members),
    })
}

async fn join(connection: &Connection, name: &str, group: &str, output: Output) -> Outcome<()> {
    limits::check_name("the group's name", group)?;
    let sources = connection.client.change_sources();
    // Look first, because a join that the cluster refuses would leave a new change source behind.
    let owned = connection.call(sources.list(Some(true), None)).await?;
    if let Some(members) = by_group(&owned).get(group)
        && owned.iter().all(|source| source.name != name)
    {
        let failure = Failure::new(Code::InUse, format!("the group {group} is owned"));
        return Err(named(members[0], failure.field("reason", Reason::ChangeSourceInUse)));
    }
    let id = connection.call(sources.find_id(name)).await?;
    let changed = match connection.call(sources.set_group(id, Some(group))).await {
        Ok(changed) => changed,
        Err(failure) => return Err(with_owner(connection, name, Some(group), failure).await),
    };
    let text = match changed {
        true => format!("joined  {group}"),
        false => format!("{name} was in {group} already"),
    };
    say(output, &text, name, Some(group), changed);
    Ok(())
}

async fn leave(connection: &Connection, name: &str, output: Output) -> Outcome<()> {
    let source = find(connection, name).await?;
    let Some(group) = source.group else {
        return Err(Failure::new(Code::Absent, format!("{name} is in no group"))
            .help("list the groups: holdfast changesource group list"));
    };
    let sources = connection.client.change_sources();
    match connection.call(sources.set_group(source.id, None)).await {
        Ok(changed) => say(output, &format!("left  {group}"), name, None, changed),
        Err(failure) => return Err(with_owner(connection, name, None, failure).await),
    }
    Ok(())
}

fn say(output: Output, text: &str, name: &str, group: Option<&str>, changed: bool) {
    output.answer(text, || {
        json!({
            "schema": "holdfast.group/v1",
            "changesource": name,
            "group": group,
            "changed": changed,
        })
    });
}

/// If a call failed because a master owns the change source or group, adds that master's name to the error. Adds
/// nothing if there is no longer an owner.
async fn with_owner(
    connection: &Connection,
    name: &str,
    group: Option<&str>,
    failure: Failure,
) -> Failure {
    if failure.code != Code::InUse {
        return failure;
    }
    let sources = connection.client.change_sources();
    let Ok(owned) = connection.call(sources.list(Some(true), None)).await else { return failure };
    let in_the_way = owned.iter().find(|source| {
        source.name == name || group.is_some_and(|group| source.group.as_deref() == Some(group))
    });
    match in_the_way {
        Some(source) => named(source, failure),
        None => failure,
    }
}

/// Adds the names of the change source and its owner to the error.
fn named(source: &ChangeSource, failure: Failure) -> Failure {
    let Some(owner) = &source.claimant else { return failure };
    let what = format!("{} is owned by {} ({})", source.name, owner.master_name, claim_text(owner));
    let release = release_line(&source.name, &owner.master_name);
    let help = format!("release it first: {release}");
    Failure { what, ..failure }.help(help).field("owner", &owner.master_name)
}

#[cfg(test)]
mod tests {
    //! Tests of the exact output for groups.

    use super::*;
    use crate::cluster::testing::claimant;

    fn source(name: &str, group: Option<&str>) -> ChangeSource {
        let group = group.map(str::to_owned);
        ChangeSource { id: 5, name: name.to_owned(), claimant: Some(claimant(None)), group }
    }

    #[test]
    fn members_come_together() {
        let sources = [
            source("git-main", Some("project")),
            source("free", None),
            source("git-docs", Some("project")),
            source("other", Some("another")),
        ];
        let groups = by_group(&sources);
        assert_eq!(groups.keys().copied().collect::<Vec<_>>(), ["another", "project"]);
        assert_eq!(
            group_json("project", &groups["project"]).to_string(),
            "{\"changesources\":[\"git-main\",\"git-docs\"],\"group\":\"project\",\"owner\":{\
             \"fence\":\"12\",\"lease\":null,\"lease_remaining_ms\":null,\"master\":\"master-a\",\
             \"master_id\":\"3\"}}"
        );
    }

    #[test]
    fn who_is_in_the_way_is_named() {
        let failure = Failure::new(Code::InUse, "change source 5 is owned or waited for");
        let failure = named(&source("git-main", None), failure);
        assert_eq!(failure.code.exit().number(), 1);
        assert_eq!(failure.what, "git-main is owned by master-a (fence 12, no lease)");
        assert_eq!(
            failure.help.as_deref(),
            Some("release it first: holdfast changesource release git-main --as master-a")
        );
    }
}
