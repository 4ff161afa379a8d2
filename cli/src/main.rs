//! `holdfast`: the one binary, for people and scripts.
//!
//! `args` the command line · `codes` exit codes and error codes · `errors` and `output` what is
//! printed · `runbook` what is known about each error · `endpoints`, `credential`, `reach`, `connect` and `probe`
//! reaching a cluster · `status` the verdict over it · `plugin` what Buildbot's masters tell operators ·
//! `commands` the nouns · `export_file` rows as a
//! file · `value_file` values that people write down · `input`, `lines` and `destination` the files that
//! users name · `escape` and `shell` names that others chose, to show and to copy ·
//! `serve`, `settings`, `addresses`, `config_file`, `home`, `log` and `memory` one node · `local` a cluster
//! on this machine · `ui` its status page in a browser · `bench` how fast one is · `demo` all of it in ten seconds.
//!
//! Invariants: stdout carries the answer and stderr everything else; every error has a code, the
//! code has a section of the runbook and decides the exit code; an answer that is no exits with 1.
#![forbid(unsafe_code)]

mod addresses;
mod args;
mod bench;
mod cgroup;
mod codes;
mod commands;
mod config_file;
mod connect;
mod credential;
mod demo;
mod destination;
mod endpoints;
mod errors;
mod escape;
mod export_file;
mod home;
mod input;
mod lines;
mod local;
mod log;
mod memory;
mod names;
mod output;
mod plugin;
mod probe;
mod progress;
mod reach;
mod roles;
mod runbook;
mod scratch;
mod serve;
mod settings;
mod shell;
mod status;
#[cfg(test)]
mod testing;
mod ui;
mod units;
mod usage;
mod value_file;

use std::ffi::OsString;
use std::panic;
use std::process::{self, ExitCode};

use args::Command;
use codes::Exit;
use errors::Failure;
use output::{Format, Output};
use rustix::fs::Mode;

fn main() -> ExitCode {
    let words: Vec<OsString> = std::env::args_os().collect();
    let guessed = Output { format: Format::guess(&words) };
    end_on_panic(guessed);
    let args = match args::parse(words.clone()) {
        Ok(args) => args,
        Err(error) => return ExitCode::from(usage::report(&error, words, guessed).number()),
    };
    let output = Output { format: args.output };
    keep_data_private(&args.command);
    keep_exit_codes();
    let outcome = commands::run(&args.command, output);
    let exit = outcome.as_ref().map_or_else(|failure| failure.code.exit(), |exit| *exit);
    log::finish(exit);
    if let Err(failure) = outcome {
        output.failure(&failure);
    }
    ExitCode::from(exit.number())
}

/// What these commands write is for their user only: it has all data, and the CA's key. sled creates its files by
/// itself, so only the umask reaches them. Other commands keep the caller's, for exports and the programs they run.
fn keep_data_private(command: &Command) {
    use Command::{Backup, Form, Join, Recover, Restore, Serve};
    if matches!(command, Serve(_) | Join(_) | Form(_) | Backup(_) | Restore(_) | Recover(_)) {
        rustix::process::umask(Mode::RWXG | Mode::RWXO);
    }
}

/// While SIGCHLD is ignored, which a caller can pass on, the kernel discards the exit codes of children (wait(2)).
fn keep_exit_codes() {
    signal_hook::flag::register(signal_hook::consts::SIGCHLD, std::sync::Arc::default())
        .expect("SIGCHLD can be caught");
}

/// A panic is a bug of ours, is said to be one, and ends the process with exit code 70.
fn end_on_panic(output: Output) {
    panic::set_hook(Box::new(move |found| {
        if holdfast_node::store::is_panic_expected() {
            // The store reports it as damage.
            return;
        }
        let place = found.location().map(ToString::to_string).unwrap_or_default();
        let what = found.payload_as_str().unwrap_or("it panicked");
        log::finish(Exit::Bug);
        output.failure(&Failure::bug(what).cause(format!("at {place}")));
        process::exit(Exit::Bug.number().into());
    }));
}
