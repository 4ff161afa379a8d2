//! Notices an empty namespace, as an unset shell variable gives. It means the default, and scripts may rely on that.

use clap::ArgMatches;
use clap::parser::ValueSource;

use super::Command;
use crate::commands::changesource::ChangesourceVerb;
use crate::commands::master::MasterVerb;
use crate::commands::object::ObjectVerb;
use crate::commands::state::StateVerb;
use crate::commands::stm::StmVerb;
use crate::output::{Code, Failure, Outcome, Output};

/// Warns of an empty namespace, or refuses it.
pub(super) fn check(command: &Command, matches: &ArgMatches, output: Output) -> Outcome<()> {
    let what = if is_empty_in(ValueSource::CommandLine, matches) {
        if destroys_much(command) {
            let help = "name the namespace, or leave out --namespace to use the default";
            return Err(Failure::new(Code::Usage, "--namespace is empty").help(help));
        }
        "--namespace"
    } else if is_empty_in(ValueSource::EnvVariable, matches) && destroys(command) {
        "HOLDFAST_NAMESPACE"
    } else {
        return Ok(());
    };
    output.note(&format!("warning: {what} is empty, so this command uses its default"));
    Ok(())
}

/// Whether a command removes or overwrites so much that it must not guess its namespace.
fn destroys_much(command: &Command) -> bool {
    matches!(command, Command::State(args) if matches!(args.verb, StateVerb::Import { overwrite: true, .. } | StateVerb::Drop { .. }))
        || matches!(command, Command::Master(args) if matches!(args.verb, MasterVerb::Remove { .. }))
        || matches!(command, Command::Changesource(args) if matches!(args.verb, ChangesourceVerb::Remove { .. }))
}

fn destroys(command: &Command) -> bool {
    destroys_much(command)
        || matches!(command, Command::State(args) if matches!(args.verb, StateVerb::Del { .. } | StateVerb::Export { overwrite: true, .. }))
        || matches!(command, Command::Stm(args) if matches!(args.verb, StmVerb::Del { .. }))
        || matches!(command, Command::Object(args) if matches!(args.verb, ObjectVerb::Remove { .. } | ObjectVerb::Replace { .. }))
}

fn is_empty_in(source: ValueSource, matches: &ArgMatches) -> bool {
    let is_empty =
        matches!(matches.try_get_one::<String>("namespace"), Ok(Some(it)) if it.is_empty());
    (is_empty && matches.value_source("namespace") == Some(source))
        || matches.subcommand().is_some_and(|(_, inner)| is_empty_in(source, inner))
}
