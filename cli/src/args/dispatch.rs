//! Runs the command that was parsed.

use std::pin::Pin;

use clap::ArgMatches;
use tokio::runtime::Builder;

use super::{Command, GuardCommand, help, namespace_flag};
use crate::cluster::local::Places;
use crate::commands::recovery::{backup, recover, restore};
use crate::commands::{
    changesource, clients, config, doctor, form, guarded, init, join, lock, master, members,
    namespace, object, state, status, stm, top, trust, ui, watch,
};
use crate::output::{Exit, Outcome, Output};
use crate::playground::local::{self, down, failover, logs, masters, network, ps, up};
use crate::playground::{bench, demo};
use crate::serve;
use crate::system::{container, program};

pub(crate) fn run(command: &Command, matches: &ArgMatches, output: Output) -> Outcome<Exit> {
    namespace_flag::check(command, matches)?;
    let done = |()| Exit::Done;
    match command {
        // A node creates its own async runtime, so these commands do not use the runtime that `wait` creates.
        Command::Serve(args) => serve::run(args, output),
        Command::Join(args) => join::run(args, matches),
        Command::Form(args) => form::run(args, output),
        Command::Config(args) => config::run(args, matches, output),
        Command::Completions { shell } => Ok(help::completions(*shell, output)),
        Command::Help { topic } => help::help(topic, output),
        Command::ManPage => Ok(help::man_page(output)),
        Command::Version => Ok(help::version(output)),
        Command::Guard(GuardCommand::Guarded(args)) => guarded::guard::become_command(args),
        // The benchmark runs many clients in one process, so it uses all cores.
        Command::Bench(args) => wait_on(Builder::new_multi_thread(), bench::run(args, output)),
        Command::Up(_) if container::is_first() => Err(container::no_local_cluster()),
        Command::Up(args) => wait(up::run(args, output)),
        Command::Down(args) => wait(down::run(args, output)).map(done),
        Command::Ps(args) => wait(ps::run(&Places::of(&args.name)?, output)).map(done),
        Command::Logs(args) => wait(logs::run(args, output)).map(done),
        Command::Local(args) => wait(local::run(args, output)),
        Command::Demo(args) => wait(demo::run(args, output)),
        Command::Init(args) => wait(init::run(args, output)),
        Command::Status(args) => wait(status::run(args, output)),
        Command::Top(args) => wait(top::run(args, output)),
        Command::Ui(args) => wait(ui::run(args, output)),
        Command::Doctor(args) => wait(doctor::run(args, output)),
        Command::Members(args) => wait(members::run(args, output)),
        Command::Clients(args) => wait(clients::run(args, output)),
        Command::Trust(args) => wait(trust::run(args, output)),
        Command::Backup(args) => wait(backup::run(args, output)),
        Command::Restore(args) => wait(restore::run(args, output)),
        Command::Recover(args) => wait(recover::run(args, output)),
        Command::State(args) => wait(state::run(args, output)),
        Command::Changesource(args) => wait(changesource::run(args, output)),
        Command::Lock(args) => wait(lock::run(args, output)),
        Command::Guard(GuardCommand::Guard(args)) => wait(guarded::guard::run(args, output)),
        Command::Master(args) => wait(master::run(args, output)),
        Command::Stm(args) => wait(stm::run(args, output)),
        Command::Object(args) => wait(object::run(args, output)),
        Command::Namespace(args) => wait(namespace::run(args, output)),
        Command::Watch(args) => wait(watch::run(args, output)),
        Command::StandIn(args) => wait(failover::scene::stand_in(args)),
        Command::Work(args) => wait(masters::work::run(args)),
        Command::Network(args) => wait(network::process::run(args)),
    }
}

/// Runs a command on this thread.
fn wait<T>(command: impl Future<Output = Outcome<T>>) -> Outcome<T> {
    wait_on(Builder::new_current_thread(), command)
}

fn wait_on<T>(mut runtime: Builder, command: impl Future<Output = Outcome<T>>) -> Outcome<T> {
    // Box the future, so that the generic `block_on` is not compiled again for each command.
    let command: Pin<Box<dyn Future<Output = Outcome<T>>>> = Box::pin(command);
    program::runtime(&mut runtime)?.block_on(command)
}
