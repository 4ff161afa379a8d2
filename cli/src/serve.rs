//! `holdfast serve`: one node in the foreground.
//!
//! Settings come from flags, then the environment, then the configuration file, then the default.
//! SIGTERM and SIGINT stop the node in good order; a second one at once.

use std::env;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use holdfast_node::config::{Config, Start};
use holdfast_node::{Access, Protection, ServeError};
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use tokio::signal::unix::{SignalKind, signal};
use tracing::{Level, Metadata};

use crate::addresses;
use crate::args::ServeArgs;
use crate::codes::{Code, Exit};
use crate::config_file::{self, ConfigFile};
use crate::endpoints;
use crate::errors::{Failure, Outcome};
use crate::home;
use crate::log;
use crate::memory;
use crate::output::Output;
use crate::{input, shell};

/// How long threads that still block are waited for once the node has stopped.
const SHUTDOWN_WITHIN: Duration = Duration::from_secs(1);
/// With fewer file descriptors a site of a few hundred clients comes near the limit of connections.
const DESCRIPTORS_FEW: u64 = 2048;

/// Set by the first SIGTERM or SIGINT.
static IS_STOPPING: AtomicBool = AtomicBool::new(false);

/// Runs a node until it is told to stop.
pub(crate) fn run(args: &ServeArgs, output: Output) -> Outcome<Exit> {
    log::become_node();
    let mut access = Access::default();
    if args.secure {
        access.protection = Protection::Secured;
    } else if args.insecure_network {
        access.protection = Protection::Insecure;
    }
    // Not after `holdfast form`: the output of a service goes to a log.
    if args.form {
        access.on_formed = Some(Box::new(move |admin, lines| {
            let (admin, lines) = (admin.to_owned(), lines.to_vec());
            // Not on a thread of the runtime: stdout may be a full pipe.
            std::thread::spawn(move || {
                crate::commands::invite::print_first(&admin, &lines, output)
            });
        }));
    }
    run_with(args, config_file::of(args.config.as_deref())?, access)
}

/// As [`run`], with the configuration file and the way into the cluster given.
pub(crate) fn run_with(args: &ServeArgs, file: ConfigFile, mut access: Access) -> Outcome<Exit> {
    log::become_node();
    if args.own_session {
        // Fails only if we lead a session already, which is what we want.
        let _leads = rustix::process::setsid();
    }
    access.new_admin = args.new_admin;
    let config = settle(args, file)?;
    let given_back = memory::give_back();
    log::start(config.log_format, is_part_of_stopping)?;
    if let Err(error) = given_back {
        tracing::warn!(%error, "unused memory is not returned to the system");
    }
    raise_descriptor_limit();
    match crate::cgroup::quota_bytes() {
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
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .worker_threads(workers())
        .enable_all()
        .build()
        .map_err(|error| Failure::bug(format!("cannot start the runtime: {error}")))?;
    let served = runtime.block_on(async {
        let stop = stop_signal()?;
        Outcome::Ok(holdfast_node::serve_with(config, access, Box::pin(stop)).await)
    });
    // Whatever still blocks a thread must not hold up a supervisor.
    runtime.shutdown_timeout(SHUTDOWN_WITHIN);
    match served? {
        Ok(()) => Ok(Exit::Done),
        Err(error) if !error.asks_restart() => Err(failure(&error)),
        Err(_) if IS_STOPPING.load(Ordering::Relaxed) => Ok(Exit::Done),
        Err(error) if args.config.as_deref().is_some_and(input::is_read_once) => {
            Err(failure(&error).cause("it cannot read its configuration a second time"))
        }
        Err(error) => Err(failure(&error).cause(holdfast_node::process::restart().to_string())),
    }
}

/// One thread for each processor but one, which is left to the threads that write to the disk. More only wake
/// each other.
fn workers() -> usize {
    let processors = std::thread::available_parallelism().map_or(1, usize::from);
    processors.saturating_sub(1).max(1)
}

/// Raises the limit of open files to the highest one that this process may set. Each connection
/// needs a descriptor, and the usual limit is for programs that call `select`.
fn raise_descriptor_limit() {
    let limit = getrlimit(Resource::Nofile);
    let highest = Rlimit { current: limit.maximum, maximum: limit.maximum };
    let reached = match setrlimit(Resource::Nofile, highest) {
        Ok(()) => limit.maximum,
        Err(_) => limit.current,
    };
    if let Some(few) = reached.filter(|reached| *reached < DESCRIPTORS_FEW) {
        tracing::warn!(
            "this process may open {few} files, connections included; raise the hard limit \
             (LimitNOFILE= in the unit, or ulimit -Hn)"
        );
    }
}

/// The settings of the node, from wherever they come.
pub(crate) fn settle(args: &ServeArgs, file: ConfigFile) -> Outcome<Config> {
    let data_dir = match args.data_dir.clone().or(file.data_dir.clone()) {
        Some(dir) => dir,
        None => default_data_dir()?,
    };
    let mut config = Config::new(home::data_dir(&data_dir)?);
    let set = |to: &mut u64, flag: Option<u64>, file: Option<u64>| {
        *to = flag.or(file).unwrap_or(*to);
    };
    config.peer_source_addr = args.peer_source_addr.or(file.peer_source_addr);
    config.node_id = args.node_id.or(file.node_id);
    let join = endpoints::split(&match args.join.is_empty() {
        true => file.join.clone().unwrap_or_default(),
        false => args.join.clone(),
    });
    if join.iter().any(|endpoint| endpoint.contains("hfj1_")) {
        return Err(Failure::new(Code::Usage, "--join takes endpoints, not a join line")
            .help("run holdfast join hfj1_…"));
    }
    config.start = match (args.form, join.is_empty()) {
        (true, _) => Start::Form,
        (false, false) => Start::Join(join),
        (false, true) => Start::Existing,
    };
    let seed = args.seed.clone().or(file.seed.clone());
    config.seed = seed.map(|path| if input::is_dash(&path) { "/dev/stdin".into() } else { path });
    addresses::settle(&mut config, args, &file);
    config.moved = args.moved;
    set(&mut config.heartbeat_ms, args.heartbeat_ms, file.heartbeat_ms);
    set(&mut config.election_min_ms, args.election_min_ms, file.election_min_ms);
    set(&mut config.election_max_ms, args.election_max_ms, file.election_max_ms);
    set(
        &mut config.snapshot_every_entries,
        args.snapshot_every_entries,
        file.snapshot_every_entries,
    );
    set(&mut config.log_keep_entries, args.log_keep_entries, file.log_keep_entries);
    config.quota_bytes = config.quota_bytes.min(crate::cgroup::quota_bytes().unwrap_or(u64::MAX));
    set(&mut config.quota_bytes, args.quota_bytes, file.quota_bytes);
    set(&mut config.disk_floor_bytes, args.disk_floor_bytes, file.disk_floor_bytes);
    config.log_format = args.log_format.or(file.log_format).unwrap_or(config.log_format);
    config.unsafe_no_sync = args.unsafe_no_sync;
    config.validate().map_err(|error| {
        Failure::new(Code::BadConfig, error.to_string())
            .help("correct the flag, the variable or the line of the configuration file")
    })?;
    addresses::check(&config)?;
    Ok(config)
}

/// `$STATE_DIRECTORY` (systemd.exec(5); the first of several), else the user's data directory.
fn default_data_dir() -> Outcome<PathBuf> {
    let absolute = |name: &str| {
        let first = env::var(name).ok()?.split(':').next()?.to_owned();
        Some(PathBuf::from(first)).filter(|dir| dir.is_absolute())
    };
    absolute("STATE_DIRECTORY")
        .or_else(|| absolute("XDG_DATA_HOME").map(|dir| dir.join("holdfast/node")))
        .or_else(|| absolute("HOME").map(|dir| dir.join(".local/share/holdfast/node")))
        .ok_or_else(|| {
            Failure::new(Code::BadConfig, "no data directory")
                .cause("none of STATE_DIRECTORY, XDG_DATA_HOME and HOME holds an absolute path")
                .help("name one: --data-dir DIR")
        })
}

/// openraft reports an error for each append that arrives after it has stopped. The node itself logs failures of
/// its disk.
fn is_part_of_stopping(event: &Metadata<'_>) -> bool {
    IS_STOPPING.load(Ordering::Relaxed)
        && *event.level() == Level::ERROR
        && event.target().starts_with("openraft")
}

/// Ends with the first SIGTERM or SIGINT; the second one ends the process.
fn stop_signal() -> Outcome<impl Future<Output = ()>> {
    let listen = |kind| {
        signal(kind).map_err(|error| Failure::bug(format!("cannot listen for signals: {error}")))
    };
    let mut terminate = listen(SignalKind::terminate())?;
    let mut interrupt = listen(SignalKind::interrupt())?;
    let (stop, stopped) = tokio::sync::oneshot::channel();
    tokio::spawn(async move {
        let mut stop = Some(stop);
        loop {
            let exit = tokio::select! {
                _ = terminate.recv() => Exit::Terminated,
                _ = interrupt.recv() => Exit::Interrupted,
            };
            IS_STOPPING.store(true, Ordering::Relaxed);
            match stop.take() {
                // The receiver is gone only when the node has stopped by itself.
                Some(stop) => drop(stop.send(())),
                None => std::process::exit(exit.number().into()),
            }
        }
    });
    Ok(async move {
        // An error would mean that the task above has ended, which it never does.
        let _ended = stopped.await;
    })
}

/// Why a node did not start or did not go on, as people see it.
pub(crate) fn failure(error: &ServeError) -> Failure {
    let code = Code::from_name(error.code()).unwrap_or(Code::Bug);
    let mut failure = Failure::new(code, error.what());
    failure = error.cause().lines().fold(failure, Failure::and_cause);
    failure.help = Some(error.help().to_owned()).filter(|help| !help.is_empty());
    failure
}

#[cfg(test)]
mod tests {
    //! Where settings come from, and which ones cannot work.
    use super::*;

    fn args() -> ServeArgs {
        ServeArgs { data_dir: Some("/d".into()), ..ServeArgs::default() }
    }

    #[test]
    fn flags_beat_the_file_and_the_file_beats_the_default() {
        let file = || ConfigFile {
            data_dir: Some("/from-file".into()),
            heartbeat_ms: Some(60),
            election_min_ms: Some(200),
            ..ConfigFile::default()
        };
        let config = settle(&ServeArgs { heartbeat_ms: Some(70), ..args() }, file()).unwrap();
        assert_eq!(config.data_dir, PathBuf::from("/d"));
        assert_eq!(config.heartbeat_ms, 70);
        assert_eq!(config.election_min_ms, 200);
        assert_eq!(config.election_max_ms, 300);
        let config = settle(&ServeArgs::default(), file()).unwrap();
        assert_eq!(config.data_dir, PathBuf::from("/from-file"));
        assert_eq!(config.start, Start::Existing);
    }

    #[test]
    fn how_a_node_comes_to_its_cluster() {
        let form = settle(&ServeArgs { form: true, ..args() }, ConfigFile::default()).unwrap();
        assert_eq!(form.start, Start::Form);
        let file = ConfigFile { join: Some(vec!["b:1".into()]), ..ConfigFile::default() };
        assert_eq!(settle(&args(), file).unwrap().start, Start::Join(vec!["b:1".into()]));
        let file = ConfigFile { join: Some(vec!["b:1".into()]), ..ConfigFile::default() };
        let join = ServeArgs { join: vec!["a:1".into()], ..args() };
        assert_eq!(settle(&join, file).unwrap().start, Start::Join(vec!["a:1".into()]));
    }

    #[test]
    fn settings_that_cannot_work_are_refused() {
        let slow = ServeArgs { heartbeat_ms: Some(200), ..args() };
        assert_eq!(settle(&slow, ConfigFile::default()).unwrap_err().code, Code::BadConfig);
        let open = ServeArgs { client_addr: "0.0.0.0:7480".parse().ok(), ..args() };
        let failure = settle(&open, ConfigFile::default()).unwrap_err();
        assert_eq!(failure.code, Code::BadConfig);
        assert_eq!(failure.help.unwrap(), "give that address: --advertise-client HOST:7480");
        let told = ServeArgs { advertise_client: Some("n1.example:7480".into()), ..open };
        assert!(settle(&told, ConfigFile::default()).is_ok());
    }

    /// The node's sources are searched for its codes, because no type lists them.
    #[test]
    fn every_code_of_the_node_is_ours_too() {
        let node = std::path::Path::new(env!("CARGO_MANIFEST_DIR")).join("../node/src");
        let mut found = Vec::new();
        for dir in ["serve", "store"] {
            let files = std::fs::read_dir(node.join(dir)).unwrap().map(|file| file.unwrap().path());
            for file in files.filter(|file| file.is_file()) {
                let text = std::fs::read_to_string(file).unwrap();
                for (at, _) in text.match_indices("ServeError::new(") {
                    let rest = text[at..].trim_start_matches("ServeError::new(").trim_start();
                    found.extend(
                        rest.strip_prefix('"').and_then(|r| r.split('"').next()).map(String::from),
                    );
                }
                for (at, _) in text.match_indices("fn code(&self) -> &'static str {") {
                    let body = text[at..].split("\n    }").next().unwrap();
                    found.extend(body.split('"').skip(1).step_by(2).map(String::from));
                }
            }
        }
        assert!(found.len() > 10, "{found:?}");
        for code in found {
            assert!(Code::from_name(&code).is_some(), "the node prints {code}");
        }
    }
}
