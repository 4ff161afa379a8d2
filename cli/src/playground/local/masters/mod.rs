//! The masters of the local cluster: lasting processes of `holdfast changesource claim --rejoin -- COMMAND`, in the
//! default namespace.

mod process;
pub(crate) mod work;

use std::time::Duration;

use clap::Subcommand;
use serde_json::{Value, json};

use super::control::Process;
use crate::cluster::local::{LocalCluster, LocalMaster, LocalName, Lock, Places};
use crate::output::{Code, Failure, Outcome, Output};
use crate::words::NodeRef;

pub(super) use process::{TTL, connect, start, stop, watch_command};

/// The change source of `up --masters`.
pub(super) const SOURCE: &str = "git-main";
/// Timeout for removing a master from the cluster's list. The cluster may be down.
const FORGET_WITHIN: Duration = Duration::from_secs(2);

#[derive(Debug, Subcommand)]
pub(crate) enum MasterVerb {
    /// Start a master that runs a command while it owns a change source
    Add {
        /// Name of the master; for changesource spread, SOURCE@MACHINE
        #[arg(value_parser = parse_name)]
        master: String,
        /// The change source that it competes for
        #[arg(long, value_name = "NAME", default_value = SOURCE, value_parser = parse_source)]
        source: String,
        /// Command to run, in the current directory. A restart gives it the environment of that caller; to keep a
        /// variable, write -- env NAME=VALUE COMMAND [default: numbered jobs]
        #[arg(last = true)]
        command: Vec<String>,
    },
    /// Stop a master and its command, and remove it from the local cluster
    #[command(visible_aliases = ["rm", "del", "delete"])]
    Remove {
        /// Name of the master
        master: String,
    },
}

/// Runs `holdfast local master …`.
pub(super) async fn run(places: &Places, verb: &MasterVerb, output: Output) -> Outcome<()> {
    LocalCluster::require(places)?;
    match verb {
        MasterVerb::Add { master, source, command } => {
            let mut master = numbered(master.clone(), source);
            if !command.is_empty() {
                master.command.clone_from(command);
                master.dir = std::env::current_dir()
                    .map_err(|error| Failure::file("find", ".".as_ref(), &error))?;
            }
            Process::from(&add(places, master, output).await?).say(output, "added");
            Ok(())
        }
        MasterVerb::Remove { master } => remove(places, master, output).await,
    }
}

pub(super) fn find(places: &Places, name: &str) -> Outcome<Option<LocalMaster>> {
    Ok(LocalMaster::load_all(places)?.into_iter().find(|master| master.name == name))
}

/// The masters that `up --masters COUNT` has to start: the stopped ones, and those that do not exist yet.
pub(super) fn to_start(places: &Places, count: u8) -> Outcome<Vec<LocalMaster>> {
    let mut masters = LocalMaster::load_all(places)?;
    for name in ('a'..='z').take(count.into()).map(|letter| format!("master-{letter}")) {
        if masters.iter().all(|master| master.name != name) {
            masters.push(numbered(name, SOURCE));
        }
    }
    masters.retain(|master| master.pid().is_none());
    Ok(masters)
}

/// Starts the masters in order, so that the first one owns its change source. A failure does not hold back the others.
pub(super) async fn start_all(places: &Places, count: u8, output: Output) -> Outcome<()> {
    let mut result = Ok(());
    for master in to_start(places, count)? {
        let remove = remove_line(places, &master.name);
        match start(places, master, output).await {
            Err(failure) if failure.code != Code::AlreadyUp => {
                let help = format!("the nodes are up; to do without this master: {remove}");
                result = result.and(Err(failure.and_help(help)));
            }
            Ok(_) | Err(_) => {}
        }
    }
    result
}

/// Adds the masters to the JSON of `up` or `ps`, if there are any.
pub(super) fn add_json(mut answer: Value, places: &Places, masters: &[LocalMaster]) -> Value {
    let row = |master: &LocalMaster| {
        json!({
            "master": master.name,
            "changesource": master.changesource,
            "pid": master.pid(),
            "state": master.state().name(),
            "command": master.command,
            "log": places.master_log(&master.name),
        })
    };
    if !masters.is_empty() {
        answer["masters"] = masters.iter().map(row).collect();
    }
    answer
}

/// Starts a new master. One that fails to start is not kept.
async fn add(places: &Places, master: LocalMaster, output: Output) -> Outcome<LocalMaster> {
    let name = master.name.clone();
    if find(places, &name)?.is_some() {
        let what = format!("the local cluster {} has a master {name} already", places.name);
        return Err(Failure::new(Code::AlreadyUp, what)
            .help(format!("choose another name, or remove it: {}", remove_line(places, &name))));
    }
    let started = start(places, master, output).await;
    if started.as_ref().is_err_and(|failure| failure.code != Code::AlreadyUp) {
        discard(places, &name).await?;
    }
    started
}

async fn remove(places: &Places, name: &str, output: Output) -> Outcome<()> {
    let master = discard(places, name).await?.ok_or_else(|| {
        Failure::new(
            Code::Absent,
            format!("the local cluster {} has no master {name}", places.name),
        )
        .help(format!("list its masters: holdfast ps{}", places.name_flag()))
    })?;
    if let Err(failure) = forget(places, name).await {
        output.note(&format!(
            "holdfast master list still has {name}: {}. Later, run: holdfast master remove {name}{}",
            failure.what,
            places.name_flag()
        ));
    }
    Process::from(&master).say(output, "removed");
    Ok(())
}

/// Stops a master, and deletes it from the file.
async fn discard(places: &Places, name: &str) -> Outcome<Option<LocalMaster>> {
    // Stopping can take longer than other commands wait for the lock, so it comes first.
    stop(places, find(places, name)?.as_slice()).await?;
    let lock = Lock::take(places).await?;
    let (mut gone, kept): (Vec<_>, _) =
        LocalMaster::load_all(places)?.into_iter().partition(|master| master.name == name);
    stop(places, &gone).await?;
    LocalMaster::save_all(places, kept, &lock)?;
    Ok(gone.pop())
}

/// Removes a stopped master from the cluster's own list.
async fn forget(places: &Places, name: &str) -> Outcome<()> {
    let connection = connect(places)?.within(FORGET_WITHIN);
    let listed = connection.call(connection.client.masters().list()).await?;
    if let Some(master) = listed.iter().find(|master| master.name == name) {
        // A killed master has not closed its lease.
        tokio::time::sleep(master.lease_remaining.min(TTL)).await;
        connection.call(connection.client.removal().remove_master(master.id)).await?;
    }
    connection.close().await;
    Ok(())
}

fn numbered(name: String, source: &str) -> LocalMaster {
    let changesource = source.to_owned();
    LocalMaster { name, changesource, command: Vec::new(), dir: "/".into(), process: None }
}

fn remove_line(places: &Places, name: &str) -> String {
    format!("holdfast local master remove {name}{}", places.name_flag())
}

/// A master's name is part of a file name, and commands take it in place of a node.
fn parse_name(text: &str) -> Result<String, String> {
    if text.parse::<NodeRef>().is_ok() {
        return Err("that is the name of a node".to_owned());
    }
    // The name may also have a machine, as in app@ci-1.
    text.replace('@', "-").parse::<LocalName>().map(|_| text.to_owned())
}

fn parse_source(text: &str) -> Result<String, &'static str> {
    match text.starts_with('-') {
        true => Err("a change source with a command cannot begin with a hyphen"),
        false => Ok(text.to_owned()),
    }
}
