//! Options given before the command: `holdfast --endpoints a:1 state list`.
//!
//! The commands that talk to a cluster define `--endpoints`, `--name`, `--timeout` and `--namespace`. Other programs
//! accept such options before the command, so Holdfast does too. This module moves these "early" options behind the
//! command name, and then clap parses the result. A command that does not define the option rejects it as usual.

use std::ffi::{OsStr, OsString};

use clap::error::{ContextKind, ErrorKind};
use clap::{Arg, ArgMatches, Command, CommandFactory as _, FromArgMatches as _, Subcommand as _};
use serde::de::IgnoredAny;

use super::{Args, GuardCommand, groups};
use crate::output::Format;

/// The clap definition of the command line, including the early options. Used for parsing, help and completions.
///
/// Building it is a large part of a short command's time, so a line that parses builds it only once.
pub(crate) fn command() -> Command {
    let command = Args::command();
    // The `state` subcommand defines all of the early options, so copy their definitions from it.
    let state = command.find_subcommand("state").expect("state is a command");
    let early: Vec<Arg> = state
        .get_arguments()
        .filter(|arg| arg.is_global_set())
        // The copy needs no environment variable or default, because the subcommand's original option has them.
        .map(|arg| arg.clone().global(false).env(None::<&str>).default_value(None::<&str>))
        .map(|arg| arg.help_heading("Options of commands that talk to a cluster"))
        .collect();
    command.args(early)
}

/// Parses a command line whose first word is the program name. The `ArgMatches` record the source of each value.
pub(crate) fn parse(words: Vec<OsString>) -> Result<(Args, ArgMatches), clap::Error> {
    // `lock` and `claim` start this program twice more, and neither process needs the definition of the other commands.
    if words.get(1).and_then(|word| word.to_str()).is_some_and(GuardCommand::has_subcommand) {
        let root = GuardCommand::augment_subcommands(Command::new("holdfast"));
        let matches = root.try_get_matches_from(words)?;
        let command = super::Command::Guard(GuardCommand::from_arg_matches(&matches)?);
        return Ok((Args { output: Format::Text, command }, matches));
    }
    let matches = matches(words)?;
    let args = Args::from_arg_matches(&matches).map_err(|error| error.format(&mut command()))?;
    Ok((args, matches))
}

fn matches(words: Vec<OsString>) -> Result<ArgMatches, clap::Error> {
    let mut command = command();
    let words = in_order(&command, words);
    // Only a line that does not begin with a command can ask for the list of commands.
    if words.get(1).is_none_or(|word| command.find_subcommand(word).is_none()) {
        command = groups::grouped(command);
    }
    if words.iter().any(|word| word == "--") {
        // Rename the subcommands so that no word matches them. `lock release -- make` then takes the lock "release".
        let unspeakable = |verb: Command| {
            let name = format!("\0{}", verb.get_name());
            verb.name(name).alias(None).hide(true)
        };
        command = command.mut_subcommand("lock", |lock| lock.mut_subcommands(unspeakable));
    }
    if !words.iter().any(|word| is_negative_number(word)) {
        return command.try_get_matches_from(words);
    }
    // Clap takes a number with a signed exponent, such as -1e-05, for flags.
    command.clone().try_get_matches_from(&words).or_else(|error| {
        match error.kind() == ErrorKind::UnknownArgument && is_about_digit(&error) {
            true => with_hyphen_values(command).try_get_matches_from(&words),
            false => Err(error),
        }
    })
}

fn is_negative_number(word: &OsStr) -> bool {
    let text = word.as_encoded_bytes();
    text.starts_with(b"-") && serde_json::from_slice::<IgnoredAny>(text).is_ok()
}

fn is_about_digit(error: &clap::Error) -> bool {
    error
        .get(ContextKind::InvalidArg)
        .is_some_and(|flag| is_negative_number(flag.to_string().as_ref()))
}

/// Lets values begin with a hyphen. As a default, this would store a mistyped flag.
fn with_hyphen_values(command: Command) -> Command {
    command
        .mut_args(|arg| if arg.get_id() == "value" { arg.allow_hyphen_values(true) } else { arg })
        .mut_subcommands(with_hyphen_values)
}

/// Reorders the words so that the command precedes its options: `--name x state` becomes `state --name x`.
/// `root` comes from [`command`], and is not built yet.
pub(crate) fn in_order(root: &Command, words: Vec<OsString>) -> Vec<OsString> {
    let mut words = words.into_iter();
    let mut ordered: Vec<OsString> = words.next().into_iter().collect();
    let mut moved = Vec::new();
    while let Some(word) = words.next() {
        let Some(arg) = option(root, &word) else {
            // This word is the command or an unknown option.
            ordered.push(word);
            break;
        };
        let is_alone = arg.get_action().takes_values() && !has_value(&word);
        let to = if arg.is_global_set() { &mut ordered } else { &mut moved };
        to.push(word);
        if is_alone {
            to.extend(words.next());
        }
    }
    ordered.into_iter().chain(moved).chain(words).collect()
}

/// Returns the option of this command that `word` names, if any.
fn option<'a>(command: &'a Command, word: &OsStr) -> Option<&'a Arg> {
    let word = word.to_str()?;
    let is_it = |arg: &&Arg| match word.strip_prefix("--") {
        Some(long) => arg.get_long() == Some(long.split('=').next().unwrap_or(long)),
        None => word.strip_prefix('-').is_some_and(|short| short.chars().next() == arg.get_short()),
    };
    command.get_arguments().filter(|_| word.len() > 1).find(is_it)
}

/// Returns true if `word` contains both an option and its value, as in `--output=json` or `-ojson`.
fn has_value(word: &OsStr) -> bool {
    let word = word.to_string_lossy();
    if word.starts_with("--") { word.contains('=') } else { word.len() > 2 }
}

#[cfg(test)]
mod tests {
    //! Tests that an option means the same before and after the command.
    use super::*;

    fn words(line: &str) -> Vec<OsString> {
        line.split(' ').map(OsString::from).collect()
    }

    #[test]
    fn options_may_stand_before_the_command() {
        for (early, late) in [
            ("holdfast --endpoints a:1 state list", "holdfast state --endpoints a:1 list"),
            ("holdfast --name a ps", "holdfast ps --name a"),
            ("holdfast --name=a local kill leader", "holdfast local --name=a kill leader"),
            (
                "holdfast -o json --timeout 5s --namespace x stm get --local k",
                "holdfast -o json stm --timeout 5s --namespace x get --local k",
            ),
            ("holdfast -ojson --endpoints a:1 status", "holdfast -ojson status --endpoints a:1"),
            ("holdfast --output json ps", "holdfast --output json ps"),
            // Unknown options are left for clap to report.
            ("holdfast --bogus ps", "holdfast --bogus ps"),
            ("holdfast --endpoints", "holdfast --endpoints"),
            ("holdfast", "holdfast"),
        ] {
            assert_eq!(in_order(&command(), words(early)), words(late), "{early}");
        }
        let parsed = |line| format!("{:?}", parse(words(line)).unwrap().0);
        let late = parsed("holdfast members list --endpoints a:1 --timeout 5s -o json");
        assert_eq!(parsed("holdfast --endpoints a:1 -o json --timeout 5s members list"), late);
    }

    #[test]
    fn commands_without_the_option_refuse_it() {
        for line in ["holdfast --endpoints a:1 up", "holdfast --namespace x version"] {
            assert_eq!(parse(words(line)).unwrap_err().exit_code(), 2, "{line}");
        }
    }

    #[test]
    fn clap_finds_no_contradiction() {
        command().debug_assert();
    }
}
