//! The `holdfast` command.
//!
//! # Layers
//!
//! Each layer (top-level module) imports only the layers listed below it.
//! `cluster-tests/tests/quick/repository/imports.rs` checks this rule.
//!
//! 1. `args`: the list of commands, parsing, help and completions
//! 2. `commands`: the flags and the code of each subcommand
//! 3. `serve`, `playground`: running one node, and running the local cluster, the benchmark and the demo
//! 4. `cluster`: finding a cluster, calling it and judging its health, and the related flags
//! 5. `files`: files that the user names, and the export format
//! 6. `system`: signals, environment variables and processes
//! 7. `output`: printing results and errors, exit codes, and the runbook that explains each error code
//! 8. `words`: names and durations as users type and read them
//!
//! # Invariants
//!
//! - A command prints its result to stdout, and everything else to stderr.
//! - Every error has a code, which names a section of the runbook and decides the exit code.
//! - A command whose answer is "no", such as a lookup of a missing key, exits with code 1.
#![forbid(unsafe_code)]

mod args;
mod cluster;
mod commands;
mod files;
mod output;
mod playground;
mod serve;
mod system;
mod words;

use std::ffi::OsString;
use std::panic;
use std::process::{self, ExitCode};
use std::time::Duration;

use rustix::fs::Mode;

use args::{Command, dispatch, usage};
use output::{Exit, Failure, Format, Output, stderr};
use serve::log;
use system::{container, program};

/// How long a full standard error can delay the exit of `lock` or `claim`.
const LAST_MESSAGES_WITHIN: Duration = Duration::from_secs(1);

fn main() -> ExitCode {
    let words: Vec<OsString> = std::env::args_os().collect();
    let guessed = Output { format: Format::guess(&words) };
    end_on_panic(guessed);
    let (args, matches) = match args::parse(words.clone()) {
        Ok(parsed) => parsed,
        Err(error) => return ExitCode::from(usage::report(&error, words, guessed).number()),
    };
    let output = Output { format: args.output };
    if let Some(code) = run_as_child(&args.command, output) {
        return ExitCode::from(code);
    }
    keep_data_private(&args.command);
    keep_exit_codes();
    let outcome = dispatch::run(&args.command, &matches, output);
    let exit = outcome.as_ref().map_or_else(|failure| failure.code.exit(), |exit| *exit);
    log::finish(exit);
    if let Err(failure) = outcome {
        output.failure(&failure);
    }
    stderr::drain(LAST_MESSAGES_WITHIN);
    ExitCode::from(exit.number())
}

/// In process 1, runs the command as a child, and returns its exit code. `lock` looks after its own children, and `up`
/// refuses to run there.
fn run_as_child(command: &Command, output: Output) -> Option<u8> {
    if !container::is_first() || matches!(command, Command::Lock(_) | Command::Up(_)) {
        return None;
    }
    let for_command = match matches!(command, Command::Changesource(_)) {
        true => &commands::guarded::FOR_COMMAND[..],
        false => &[],
    };
    // Without /proc, the program cannot find itself, and runs the command directly.
    let ended = container::supervise(&program::binary().ok()?, for_command);
    Some(ended.unwrap_or_else(|error| {
        output.failure(
            &Failure::bug("cannot run the command below process 1").cause(error.to_string()),
        );
        Exit::Bug.number()
    }))
}

/// Restricts new files to their owner if `command` writes the cluster's data and CA key to disk. sled creates its files
/// itself, so this function has to set the umask. Other commands keep the caller's umask, so that umask applies to
/// their exports and to the programs that they run.
fn keep_data_private(command: &Command) {
    use Command::{Backup, Form, Join, Recover, Restore, Serve};
    if matches!(command, Serve(_) | Join(_) | Form(_) | Backup(_) | Restore(_) | Recover(_)) {
        rustix::process::umask(Mode::RWXG | Mode::RWXO);
    }
}

/// Stops ignoring SIGCHLD, in case the caller ignored it and this process inherited that setting. While SIGCHLD is
/// ignored, the kernel discards the exit codes of children (wait(2)).
fn keep_exit_codes() {
    signal_hook::flag::register(signal_hook::consts::SIGCHLD, std::sync::Arc::default())
        .expect("SIGCHLD can be caught");
}

/// Reports a panic as a bug in Holdfast, and exits with code 70.
fn end_on_panic(output: Output) {
    panic::set_hook(Box::new(move |found| {
        if holdfast_node::store::is_panic_expected() {
            // The store catches this panic and reports it as damaged data.
            return;
        }
        let place = found.location().map(ToString::to_string).unwrap_or_default();
        let what = found.payload_as_str().unwrap_or("it panicked");
        log::finish(Exit::Bug);
        output.failure(&Failure::bug(what).cause(format!("at {place}")));
        stderr::drain(LAST_MESSAGES_WITHIN);
        process::exit(Exit::Bug.number().into());
    }));
}
