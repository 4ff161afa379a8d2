//! `holdfast namespace`: shows how much each namespace stores. Also builds the lines of `status` about namespaces.

use std::cmp::Reverse;

use clap::{Args, Subcommand};
use holdfast_client::namespaces::NamespaceUsage;
use holdfast_node::namespaces::{kinds, withheld_note};
use holdfast_node::schema;
use holdfast_node::words::size;

use crate::cluster::{CallArgs, Connection, ReadArgs};
use crate::output::{Exit, Outcome, Output, Table, one_line, shell};

/// Number of namespaces that `status` names.
const NAMED_MAX: usize = 3;
const HEADER: [&str; 9] = [
    "NAMESPACE",
    "SIZE",
    "OBJECTS",
    "VALUES",
    "VARIABLES",
    "STORED OBJECTS",
    "MASTERS",
    "CHANGE SOURCES",
    "LOCKS",
];

#[derive(Debug, Args)]
pub(crate) struct NamespaceArgs {
    #[command(flatten)]
    pub(crate) call: CallArgs,
    #[command(subcommand)]
    pub(crate) verb: NamespaceVerb,
}

#[derive(Debug, Subcommand)]
pub(crate) enum NamespaceVerb {
    /// List all namespaces that the credential may read, with their sizes, largest first
    #[command(visible_alias = "ls")]
    List {
        #[command(flatten)]
        read: ReadArgs,
    },
}

/// Runs `holdfast namespace …`.
pub(crate) async fn run(args: &NamespaceArgs, output: Output) -> Outcome<Exit> {
    let NamespaceVerb::List { read } = &args.verb;
    let connection = Connection::open(&args.call, output).await?.reading(read.local);
    let all = by_size(connection.call(connection.client.cluster().namespaces()).await?);
    let rows = all.iter().map(|namespace| {
        let amounts = kinds(namespace).map(|(_, amount)| match amount.bytes {
            0 => "-".to_owned(),
            bytes => format!("{} ({})", amount.count, size(bytes)),
        });
        [namespace.name.clone(), size(namespace.bytes)].into_iter().chain(amounts)
    });
    let json = all.iter().map(schema::namespaces::namespace).collect();
    output.list(schema::NAMESPACES, "namespaces", &Table::new(&HEADER, rows), json);
    withheld_lines(&all).iter().for_each(|line| output.note(line));
    Ok(Exit::Done)
}

/// Names the largest namespaces; `None` if the caller sees no namespace.
pub(super) fn largest_line(all: Vec<NamespaceUsage>) -> Option<String> {
    let all = by_size(all);
    let named = all.iter().take(NAMED_MAX).map(|it| format!("{} {}", it.name, size(it.bytes)));
    let named = named.collect::<Vec<_>>().join(" · ");
    (!all.is_empty())
        .then(|| one_line(&format!("largest namespaces: {named}; see holdfast namespace list")))
}

/// One note for each namespace with withheld locks.
pub(super) fn withheld_lines(namespaces: &[NamespaceUsage]) -> Vec<String> {
    let line = |namespace: &NamespaceUsage| {
        let (note, flag) =
            (withheld_note(namespace)?, shell::option("--namespace", &namespace.name));
        Some(one_line(&format!(
            "note: {note}. If it has ended: holdfast lock release --withheld {flag}"
        )))
    };
    namespaces.iter().filter_map(line).collect()
}

fn by_size(mut all: Vec<NamespaceUsage>) -> Vec<NamespaceUsage> {
    all.sort_by_key(|namespace| Reverse(namespace.bytes));
    all
}
