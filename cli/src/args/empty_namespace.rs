//! Refuses an empty namespace, as an unset shell variable gives, in the commands that would use it.

use clap::ArgMatches;
use clap::parser::ValueSource;

use super::Command;
use crate::commands::clients::{ClientsVerb, RoleName};
use crate::output::{Code, Failure, Outcome};

pub(super) fn check(command: &Command, matches: &ArgMatches) -> Outcome<()> {
    let (what, remedy) = if !uses_namespace(command) {
        return Ok(());
    } else if is_empty_in(ValueSource::CommandLine, matches) {
        ("--namespace", "leave out")
    } else if is_empty_in(ValueSource::EnvVariable, matches) {
        ("HOLDFAST_NAMESPACE", "unset")
    } else {
        return Ok(());
    };
    Err(Failure::new(Code::Usage, format!("{what} is empty"))
        .help(format!("name the namespace, or {remedy} {what} to use the default")))
}

/// Whether the namespace matters to a command. The others that have the flag act on the whole cluster.
fn uses_namespace(command: &Command) -> bool {
    if let Command::Clients(args) = command {
        return matches!(&args.verb, Some(ClientsVerb::Add(new)) if new.role == RoleName::Client);
    }
    !matches!(
        command,
        Command::Members(_) | Command::Trust(_) | Command::Backup(_) | Command::Namespace(_)
    )
}

fn is_empty_in(source: ValueSource, matches: &ArgMatches) -> bool {
    let is_empty =
        matches!(matches.try_get_one::<String>("namespace"), Ok(Some(it)) if it.is_empty());
    (is_empty && matches.value_source("namespace") == Some(source))
        || matches.subcommand().is_some_and(|(_, inner)| is_empty_in(source, inner))
}
