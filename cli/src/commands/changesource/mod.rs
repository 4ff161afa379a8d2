//! `holdfast changesource`: lists, claims, moves, spreads, groups and removes change sources.

pub(super) mod claim;
mod claim_args;
mod group;
mod hand_over;
mod holder;
mod limits;
mod list;
mod move_progress;
mod release;
mod spread;
pub(super) mod waiters;

use clap::{Args, Subcommand};

use super::remove;
use crate::cluster::{CallArgs, Connection, ReadArgs};
use crate::output::{Code, Exit, Failure, Outcome, Output};
use claim::{claim, claim_text, source_json};
use claim_args::ClaimArgs;
use group::GroupVerb;
use list::Filter;

#[derive(Debug, Args)]
pub(crate) struct ChangesourceArgs {
    #[command(flatten)]
    pub(crate) call: CallArgs,
    #[command(subcommand)]
    pub(crate) verb: ChangesourceVerb,
}

#[derive(Debug, Subcommand)]
pub(crate) enum ChangesourceVerb {
    /// List the change sources, their owners, their last polls and who waits for them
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
    /// Exit 0 if a master holds the claim of a change source, and 1 if it does not
    Owns {
        /// The change source
        name: String,
        /// The master
        master: String,
    },
    /// Claim a change source, or exit 1 if it is owned; with a command, wait for it and run the command as its owner
    Claim(ClaimArgs),
    /// Release a change source; a claim under a live lease needs --as, --fence or --force
    Release(release::ReleaseArgs),
    /// Move a change source to a master that waits for it; otherwise exit 1
    Move(hand_over::MoveArgs),
    /// Even out the change sources over the machines of masters named SOURCE@MACHINE, by planned moves
    Spread(spread::SpreadArgs),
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

/// Runs `holdfast changesource …`.
pub(crate) async fn run(args: &ChangesourceArgs, output: Output) -> Outcome<Exit> {
    if let ChangesourceVerb::Claim(claim) = &args.verb
        && let operands @ (_, [_, ..]) = claim.operands()?
    {
        return holder::run(&args.call, claim, operands, output).await;
    }
    // With a timeout, the connection does not require a node to listen yet.
    let is_lasting = matches!(&args.verb, ChangesourceVerb::Spread(verb) if verb.watch);
    let timeout = args.call.timeout.or(is_lasting.then(|| args.call.timeout()));
    let connection = Connection::open(&CallArgs { timeout, ..args.call.clone() }, output).await?;
    let mut exit = Exit::Done;
    let done = match &args.verb {
        ChangesourceVerb::List { master, owned, free, shared, read } => {
            let is_owned = (*owned || *free).then_some(*owned);
            let filter = Filter { master: master.as_deref(), is_owned, is_shared_only: *shared };
            list::run(&connection.reading(read.local), filter, output).await
        }
        ChangesourceVerb::Owns { name, master } => owns(&connection, name, master, output).await,
        ChangesourceVerb::Claim(args) => claim(&connection, args, output).await,
        ChangesourceVerb::Release(args) => release::run(&connection, args, output).await,
        ChangesourceVerb::Move(verb) => hand_over::run(&connection, &args.call, verb, output).await,
        ChangesourceVerb::Spread(verb) => {
            spread::run(&connection, verb, output).await.map(|ended| exit = ended)
        }
        ChangesourceVerb::Remove { name } => remove(&connection, name, output).await,
        ChangesourceVerb::Group { verb } => group::run(&connection, verb, output).await,
    };
    connection.close().await;
    done.map(|()| exit)
}

async fn remove(connection: &Connection, name: &str, output: Output) -> Outcome<()> {
    let id = claim::find(connection, name).await?.id;
    connection.call(connection.client.removal().remove_change_source(id)).await?;
    remove::done(connection, output, ("holdfast.changesource.remove/v1", "changesource"), name, id);
    Ok(())
}

async fn owns(connection: &Connection, name: &str, master: &str, output: Output) -> Outcome<()> {
    let source = claim::find(connection, name).await?;
    let no = Failure::new(Code::NotOwner, format!("{master} does not own {name}"))
        .help("see the owners and who waits: holdfast changesource list");
    let Some(owner) = &source.claimant else { return Err(no.cause("nobody owns it")) };
    let text = format!("{} owns {name} ({})", owner.master_name, claim_text(owner));
    if owner.master_name != master {
        return Err(no.cause(text).field("owner", &owner.master_name));
    }
    output.answer(&text, || {
        let mut object = source_json(&source);
        object["schema"] = "holdfast.changesource.owns/v1".into();
        object
    });
    Ok(())
}
