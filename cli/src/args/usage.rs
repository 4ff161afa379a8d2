//! Reports clap's parse errors in Holdfast's error format: what happened, why, and what to do next.

use std::ffi::OsString;

use clap::Command;
use clap::error::{ContextKind, ContextValue, ErrorKind};

use super::early;
use crate::output::{Code, Exit, Failure, Output, print_styled};

/// Prints clap's output for a command line: an error, or the requested help.
pub(crate) fn report(error: &clap::Error, words: Vec<OsString>, output: Output) -> Exit {
    let kind = error.kind();
    if matches!(kind, ErrorKind::DisplayHelp | ErrorKind::DisplayVersion) {
        print_styled(error.render().ansi().to_string().trim_end());
        return Exit::Done;
    }
    if kind == ErrorKind::DisplayHelpOnMissingArgumentOrSubcommand {
        output.note_styled(error.render().ansi().to_string().trim_end());
    } else {
        output.failure(&failure(error, words));
    }
    Exit::Usage
}

/// Converts a parse error to a user-facing error.
fn failure(error: &clap::Error, words: Vec<OsString>) -> Failure {
    let text = error.to_string();
    let mut paragraphs = text.split("\n\n");
    let first = paragraphs.next().unwrap_or_default();
    let what = first.strip_prefix("error: ").unwrap_or(first);
    let what = what.split_whitespace().collect::<Vec<_>>().join(" ");
    let mut root = early::command();
    root.build();
    let wrong = |kind| error.get(kind).map(ToString::to_string).unwrap_or_default();
    let unknown = (error.kind() == ErrorKind::InvalidSubcommand)
        .then(|| wrong(ContextKind::InvalidSubcommand));
    let has_ttl =
        words.iter().any(|word| word.to_string_lossy().split('=').next() == Some("--ttl"));
    let (command, topic) = intended(&root, words, unknown.as_deref());
    let tips: Vec<String> = if let Some(word) = &unknown {
        elsewhere(&root, command, word).or_else(|| similar(command, error)).into_iter().collect()
    } else if let flag @ ("--json" | "--jsonl") = wrong(ContextKind::InvalidArg).as_str() {
        vec![format!("did you mean: -o {}", &flag[2..])]
    } else if has_ttl && is_about_ttl(error) && has_flag(command, "expire") {
        vec!["a value's lifetime is given with --expire, as in --expire 30d".to_owned()]
    } else {
        text.lines()
            .filter_map(|line| Some(line.trim().strip_prefix("tip: ")?.to_owned()))
            .collect()
    };
    let mut failure = Failure::new(Code::Usage, what);
    if !tips.is_empty() {
        failure.cause = Some(tips.join("; "));
    }
    if error.kind() == ErrorKind::InvalidUtf8 {
        failure.cause =
            Some("a value of other bytes goes through stdin: write - for it".to_owned());
    }
    failure.help(usage(command, &topic))
}

/// Finds a command that was given at the wrong level, as in `holdfast local up` and `holdfast kill`.
fn elsewhere(root: &Command, command: &Command, word: &str) -> Option<String> {
    if !std::ptr::eq(root, command) {
        return offers(root, word)
            .then(|| format!("a top-level command has this name: holdfast {word}"));
    }
    let others: &[&str] = match word {
        "node" | "nodes" => &["members", "ps"],
        "start" => &["up"],
        "stop" => &["down"],
        _ => &[],
    };
    let nouns = root.get_subcommands().filter(|noun| offers(noun, word));
    let verbs = nouns.map(|noun| format!("{} {word}", noun.get_name()));
    let meant = Vec::from_iter(others.iter().map(ToString::to_string).chain(verbs));
    (!meant.is_empty()).then(|| format!("did you mean: holdfast {}", meant.join(", or holdfast ")))
}

/// Clap's best suggestion that is not a hidden command.
fn similar(command: &Command, error: &clap::Error) -> Option<String> {
    let ContextValue::Strings(names) = error.get(ContextKind::SuggestedSubcommand)? else {
        return None;
    };
    let name = names.iter().rfind(|name| offers(command, name))?;
    Some(format!("a similar subcommand exists: '{name}'"))
}

/// Whether the error is about `--ttl`. `state create` has that flag, but only together with `--exclusive`.
fn is_about_ttl(error: &clap::Error) -> bool {
    let wrong = error.get(ContextKind::InvalidArg).map(ToString::to_string).unwrap_or_default();
    wrong == "--ttl" || wrong.contains("--exclusive")
}

fn has_flag(command: &Command, name: &str) -> bool {
    command.get_arguments().any(|argument| argument.get_long() == Some(name))
}

fn offers(command: &Command, word: &str) -> bool {
    command.find_subcommand(word).is_some_and(|found| !found.is_hide_set())
}

/// Returns the command that the words name before their first unknown one, and the command that prints its help.
fn intended<'a>(
    root: &'a Command,
    words: Vec<OsString>,
    unknown: Option<&str>,
) -> (&'a Command, String) {
    let mut command = root;
    let mut topic = "holdfast help".to_owned();
    for word in early::in_order(&early::command(), words)
        .iter()
        .skip(1)
        .take_while(|word| unknown.is_none_or(|it| *word != it))
    {
        if let Some(found) = command.find_subcommand(word) {
            topic = format!("{topic} {}", found.get_name());
            command = found;
        }
    }
    (command, topic)
}

/// Returns the usage line of a command, and says where to find the full help.
fn usage(command: &Command, topic: &str) -> String {
    let usage = command.clone().render_usage().to_string();
    let usage = usage.split_whitespace().skip(1).collect::<Vec<_>>().join(" ");
    // A command may have several usage lines. Join them with "or".
    let usage = usage.replace(" holdfast ", ", or holdfast ");
    format!("{usage}; for the full help, run {topic}")
}

#[cfg(test)]
mod tests {
    //! Tests that invalid command lines get an error in Holdfast's own format, and exit code 2.
    use super::*;

    fn said(line: &str) -> String {
        let words: Vec<OsString> = line.split(' ').map(OsString::from).collect();
        let error = early::parse(words.clone()).unwrap_err();
        anstream::adapter::strip_str(&failure(&error, words).to_text()).to_string()
    }

    #[test]
    fn a_mistyped_verb() {
        assert_eq!(
            said("holdfast memberss"),
            "error[usage]: unrecognized subcommand 'memberss'\n  cause: a similar subcommand exists: \
             'members'\n   help: holdfast [OPTIONS] <COMMAND>; for the full help, run holdfast help"
        );
    }

    #[test]
    fn a_top_level_command_given_as_a_verb() {
        for verb in ["up", "down"] {
            let said = said(&format!("holdfast local {verb}"));
            assert!(said.contains(&format!("has this name: holdfast {verb}")), "{said}");
        }
        assert!(!said("holdfast local sideways").contains("top-level"));
    }

    #[test]
    fn a_ttl_on_a_value_points_to_expire() {
        for verb in ["set", "create", "add", "append"] {
            for flag in ["--ttl 30d", "--ttl=30d"] {
                let said = said(&format!("holdfast state {verb} o k 1 {flag}"));
                assert!(
                    said.contains("cause: a value's lifetime is given with --expire"),
                    "{said}"
                );
            }
        }
        assert!(!said("holdfast state get o k --ttl 30d").contains("--expire"));
    }

    #[test]
    fn a_missing_argument() {
        let said = said("holdfast local kill");
        assert!(said.starts_with("error[usage]: the following required arguments"), "{said}");
        assert!(said.contains("for the full help, run holdfast help local kill"), "{said}");
    }

    #[test]
    fn the_forms_of_a_command_are_separated() {
        let said = said("holdfast lock a");
        assert!(said.contains("-- <COMMAND>..., or holdfast lock <list|show|release>;"), "{said}");
    }

    /// The error for a bad value must show the usage line, although clap's own message has none.
    #[test]
    fn a_bad_value() {
        let slow = said("holdfast local slow nobody 1s");
        assert!(slow.contains("write a node as n2, or leader"), "{slow}");
        for line in ["holdfast --timeout x state get a b", "holdfast state ls --timeout 5"] {
            let said = said(line);
            let verb = if line.contains("get") { "get" } else { "list" };
            assert!(said.contains(&format!("help: holdfast state {verb} [OPTIONS]")), "{said}");
            assert!(
                said.ends_with(&format!("for the full help, run holdfast help state {verb}")),
                "{said}"
            );
        }
    }
}
