//! `holdfast serve`: runs one node in the foreground.
//!
//! Flags override environment variables, which override the configuration file, which overrides the defaults. SIGTERM
//! or SIGINT stops the node gracefully, and a second signal stops it at once.

pub(crate) mod addresses;
mod args;
mod cgroup;
pub(crate) mod config_file;
pub(crate) mod log;
#[cfg(feature = "jemalloc")]
mod memory;
pub(crate) mod owner;
pub(crate) mod settings;
mod settle;

use std::env;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use holdfast_node::{Access, Protection};
use holdfast_transport::secrets::JoinLine;
use serde_json::json;
use tokio::runtime::Builder;
use tracing::{Level, Metadata};

use crate::files::destination::make_stdout_private;
use crate::files::input;
use crate::output::{Exit, Failure, Outcome, Output, become_node, shell};
use crate::system::{RestartGuard, StopSignals, program};
use config_file::ConfigFile;

pub(crate) use args::ServeArgs;
pub(crate) use settle::settle;

/// How long to wait for blocked threads after the node has stopped.
const SHUTDOWN_WITHIN: Duration = Duration::from_secs(1);
/// The node warns if its limit of open files is below this number, because a few hundred clients could exhaust it.
const DESCRIPTORS_FEW: u64 = 2048;

/// Set by the first SIGTERM or SIGINT.
static IS_STOPPING: AtomicBool = AtomicBool::new(false);

/// Runs a node until it is told to stop.
pub(crate) fn run(args: &ServeArgs, output: Output) -> Outcome<Exit> {
    become_node();
    let mut access = Access::default();
    if args.secure {
        access.protection = Protection::Secured;
    } else if args.insecure_network {
        access.protection = Protection::Insecure;
    }
    // Print the secret join lines only with `--form`. If the cluster was formed by `holdfast form` instead, this node
    // may be a service, and the secrets would end up in its log.
    if args.form {
        access.on_formed = Some(Box::new(move |admin, lines| {
            let (admin, lines) = (admin.to_owned(), lines.to_vec());
            // Print on a separate thread, so that a full stdout pipe cannot block the node.
            std::thread::spawn(move || print_first(&admin, &lines, output));
        }));
    }
    run_with(args, config_file::of(args.config.as_deref())?, access)
}

/// Like [`run`], but the caller supplies the configuration file and the way the node is admitted to its cluster.
pub(crate) fn run_with(args: &ServeArgs, file: ConfigFile, mut access: Access) -> Outcome<Exit> {
    become_node();
    if args.own_session {
        // `setsid` fails only if this process already leads a session, and then there is nothing to do.
        let _leads = rustix::process::setsid();
    }
    access.new_admin = args.new_admin;
    let config = settle(args, file)?;
    let adopted = owner::adopt(&config.data_dir);
    #[cfg(feature = "jemalloc")]
    let given_back = memory::give_back();
    log::start(config.log_format, is_part_of_stopping)?;
    #[cfg(feature = "jemalloc")]
    if let Err(error) = given_back {
        tracing::warn!(%error, "unused memory is not returned to the system");
    }
    let adopted = adopted.inspect_err(|warning| tracing::warn!("{warning}")).unwrap_or_default();
    raise_descriptor_limit();
    match cgroup::quota_bytes() {
        Some(fits) if fits == config.quota_bytes => {
            tracing::info!("the quota is {fits} bytes, to fit the memory limit")
        }
        Some(fits) if fits < config.quota_bytes => {
            tracing::warn!("the quota may exceed the memory limit, which fits --quota-bytes {fits}")
        }
        Some(_) | None => {}
    }
    tracing::info!(
        "holdfast {} starts with its data in {}; look at it: holdfast status {}",
        env!("CARGO_PKG_VERSION"),
        config.data_dir.display(),
        shell::option(
            "--endpoints",
            &config.advertise_client.clone().unwrap_or_else(|| config.client_addr.to_string())
        ),
    );
    let runtime = program::runtime(Builder::new_multi_thread().worker_threads(workers()))?;
    let served = runtime.block_on(async {
        let stop = stop_signal()?;
        // Not earlier: a signal that only the guard caught would not stop the node.
        let guard = RestartGuard::listen()?;
        Outcome::Ok((holdfast_node::serve_with(config, access, Box::pin(stop)).await, guard))
    });
    // Limit the wait for blocked threads, because a service manager may be waiting for this process to exit.
    runtime.shutdown_timeout(SHUTDOWN_WITHIN);
    let (served, guard) = served?;
    match served {
        Ok(()) => Ok(Exit::Done),
        Err(error) if !error.asks_restart() => Err(error.into()),
        Err(_) if !guard.may_restart() => Ok(Exit::Done),
        Err(error) if args.config.as_deref().is_some_and(input::is_read_once) => {
            Err(Failure::from(error).cause("it cannot read its configuration a second time"))
        }
        Err(error) => {
            let failed = adopted.and_then(|adopted| adopted.undo().err());
            Err(Failure::from(error)
                .cause(failed.unwrap_or_else(holdfast_node::process::restart).to_string()))
        }
    }
}

/// The number of threads for consensus. Its work is mostly one chain of steps, so more than two only add wake-ups.
fn workers() -> usize {
    holdfast_node::process::client_threads().min(2)
}

/// Raises the limit of open files, and warns if it stays low.
fn raise_descriptor_limit() {
    if let Some(few) = program::raise_descriptor_limit().filter(|limit| *limit < DESCRIPTORS_FEW) {
        tracing::warn!(
            "this process may open {few} files, connections included; raise the hard limit \
             (LimitNOFILE= in the unit, or ulimit -Hn)"
        );
    }
}

/// Returns whether a log event is an openraft error during shutdown. Once stopped, openraft reports an error for each
/// append request that arrives. Hiding these errors is safe, because the node logs real disk failures itself.
fn is_part_of_stopping(event: &Metadata<'_>) -> bool {
    IS_STOPPING.load(Ordering::Relaxed)
        && *event.level() == Level::ERROR
        && event.target().starts_with("openraft")
}

/// Completes on the first SIGTERM or SIGINT. A second signal ends the process.
fn stop_signal() -> Outcome<impl Future<Output = ()>> {
    let mut signals = StopSignals::listen()?;
    let (stop, stopped) = tokio::sync::oneshot::channel();
    tokio::spawn(async move {
        signals.next().await;
        IS_STOPPING.store(true, Ordering::Relaxed);
        // The receiver is gone only if the node has stopped by itself.
        let _stopped = stop.send(());
        std::process::exit(signals.next().await.number().into());
    });
    Ok(async move {
        // The task above never drops the sender without sending.
        let _ended = stopped.await;
    })
}

/// Prints the next steps for a newly formed cluster.
fn print_first(admin: &Path, lines: &[JoinLine], output: Output) {
    if let Err(Failure { what, .. }) = make_stdout_private() {
        let admin = shell::path(admin);
        return tracing::warn!(
            "{what}; get join lines with holdfast members invite --credential {admin}"
        );
    }
    let commands: Vec<String> = lines.iter().map(shell::join).collect();
    let loopback = lines.first().and_then(|line| addresses::loopback_note(&line.endpoints));
    let place = match loopback {
        Some(_) => "here, with its own --data-dir, --client-addr and --peer-addr",
        None => "on one other machine",
    };
    let text = format!(
        "Formed a secured cluster. Within an hour, run each of these lines {place}:\n\n  {}\n\n  \
         Look    holdfast status --credential {file}\n  \
         More    holdfast members invite --credential {file}",
        commands.join("\n  "),
        file = shell::path(admin),
    );
    output.answer_lines(text.lines(), || {
        json!({ "schema": "holdfast.serve/v1", "credential": admin.to_string_lossy(), "commands": commands })
    });
    loopback.inspect(|note| output.note(note));
}
