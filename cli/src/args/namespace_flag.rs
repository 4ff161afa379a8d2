//! Refuses an empty namespace, as an unset shell variable gives, in the commands that would use it. Passes a
//! namespace from the command line on to the remedies that the command prints.

use clap::ArgMatches;
use clap::parser::ValueSource;

use super::Command;
use crate::commands::clients::{ClientsVerb, RoleName};
use crate::output::{Code, Failure, Outcome, remedy};

pub(super) fn check(command: &Command, matches: &ArgMatches) -> Outcome<()> {
    let (what, remedy) = if !uses_namespace(command) {
        return Ok(());
    } else if given_in(ValueSource::CommandLine, matches) == Some("") {
        ("--namespace", "leave out")
    } else if given_in(ValueSource::EnvVariable, matches) == Some("") {
        ("HOLDFAST_NAMESPACE", "unset")
    } else {
        let usual = std::env::var("HOLDFAST_NAMESPACE").unwrap_or_else(|_| "default".to_owned());
        if let Some(given) = given_in(ValueSource::CommandLine, matches).filter(|it| *it != usual) {
            remedy::name_namespace(given);
        }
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

fn given_in(source: ValueSource, matches: &ArgMatches) -> Option<&str> {
    let own = matches.try_get_one::<String>("namespace").ok().flatten();
    let own = own.filter(|_| matches.value_source("namespace") == Some(source));
    own.map(String::as_str).or_else(|| given_in(source, matches.subcommand()?.1))
}
