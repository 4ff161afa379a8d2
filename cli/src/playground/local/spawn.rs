//! Starts a node's process so that it outlives this command.
//!
//! The node runs in its own Unix session (`--own-session`), reads no input, and writes to its log file. The node is
//! configured by flags. It inherits from the environment only those settings that are the same for all nodes, such as
//! the heartbeat interval.

use std::fs::{self, File};
use std::io::{self, Read as _, Seek as _, SeekFrom};
use std::os::unix::fs::{MetadataExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

use super::network::behind;
use super::ports;
use crate::cluster::endpoints;
use crate::cluster::local::{Links, LocalCluster, LocalNode, Places, ProcessId, users_file};
use crate::files::destination::make_private;
use crate::output::{Code, Failure, Outcome};
use crate::system::{environment, program};

/// Environment variables that configure one particular node. A local node must not inherit them.
const ENV_OF_ONE_NODE: &[&str] = &[
    "HOLDFAST_CONFIG",
    "HOLDFAST_DATA_DIR",
    "HOLDFAST_CLIENT_ADDR",
    "HOLDFAST_PEER_ADDR",
    "HOLDFAST_ADVERTISE_CLIENT",
    "HOLDFAST_ADVERTISE_PEER",
    "HOLDFAST_PEER_SOURCE_ADDR",
    "HOLDFAST_NODE_ID",
    "HOLDFAST_JOIN",
];

/// How many bytes of a node's log are searched for the error with which the node exited.
const LAST_WORDS_BYTES: u64 = 64 * 1024;
/// How many lines of a log an error quotes. A master logs the exit code after its command's last output.
const LAST_LINES: usize = 3;

/// A newly started node or master. This command keeps the handle to notice if the process exits during startup.
#[derive(Debug)]
pub(crate) struct Started {
    name: String,
    child: Child,
    log: PathBuf,
    log_begin: u64,
}

/// How a node enters its cluster.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Start {
    /// Start with the node's existing data.
    Existing,
    /// Form a new cluster, with this node as the first member.
    Form,
    /// Join the cluster at these client endpoints.
    Join(Vec<String>),
}

/// Starts a node, and records its process in `node`.
pub(crate) fn spawn(
    node: &mut LocalNode,
    start: &Start,
    links: Links,
    allow_user: Option<&str>,
) -> Outcome<Started> {
    if *start == Start::Form {
        form(node)?;
    }
    let mut command = Command::new(program::binary()?);
    command.args(arguments(node, start, links)?).args(allow_user);
    for name in ENV_OF_ONE_NODE {
        command.env_remove(name);
    }
    let started = Started::spawn(command.current_dir("/"), node.name(), &node.log)?;
    node.process = started.process();
    Ok(started)
}

/// The flag `--allow-user` for the cluster's nodes and its proxy, if they serve other users.
pub(super) fn allow_user_flag(places: &Places, cluster: &LocalCluster) -> Outcome<Option<String>> {
    let mut users = users_file::load(places)?;
    if users.is_empty() {
        let named = environment::text("HOLDFAST_ALLOW_USER");
        users = endpoints::split(named.as_slice());
    }
    if rustix::process::geteuid().is_root() {
        // Root's node acts as the owner of its directory, also when it calls the proxy and the other nodes.
        let found = cluster.nodes.iter().filter_map(|node| node.data_dir.metadata().ok());
        users.extend(found.filter(|dir| dir.uid() != 0).map(|dir| dir.uid().to_string()));
        users.dedup();
    }
    Ok((!users.is_empty()).then(|| format!("--allow-user={}", users.join(","))))
}

impl Started {
    /// Starts a process without input, and appends its output to `log`.
    pub(super) fn spawn(command: &mut Command, name: String, log: &Path) -> Outcome<Started> {
        let (stderr, log_begin) = open_log(log)?;
        let stdout = stderr.try_clone().map_err(|error| Failure::file("open", log, &error))?;
        withhold_descriptors();
        let child = command.stdin(Stdio::null()).stdout(stdout).stderr(stderr).spawn();
        let child = child
            .map_err(|error| Failure::file("start", command.get_program().as_ref(), &error))?;
        Ok(Started { name, child, log: log.to_owned(), log_begin })
    }

    pub(super) fn name(&self) -> &str {
        &self.name
    }

    pub(super) fn process(&self) -> Option<ProcessId> {
        ProcessId::of(self.child.id())
    }

    /// Returns the error with which the process exited, or `None` while it runs. `code` applies if it logged no error.
    pub(crate) fn ended(&mut self, code: Code) -> Option<Failure> {
        let status = match self.child.try_wait() {
            Ok(None) => return None,
            Ok(Some(status)) => status.to_string(),
            Err(error) => error.to_string(),
        };
        let said = self.last_words();
        let name = &self.name;
        Some(match Failure::parse_last(&said) {
            Some(mut failure) => {
                failure.what = format!("{name}: {}", failure.what);
                failure
            }
            None => Failure::new(code, format!("{name} ended at its start ({status})"))
                .cause(last_lines(&said))
                .help(format!("read its log: {}", self.log.display())),
        })
    }

    /// Says what the process has logged last.
    pub(crate) fn describe_log(&self) -> String {
        match self.last_words().lines().last() {
            Some(line) => format!("{} has logged: {line}", self.name),
            None => format!("{} has logged nothing", self.name),
        }
    }

    /// Kills the process and waits for it. Used when a start is aborted.
    pub(crate) fn kill(mut self) {
        // An error means that the process has already exited.
        let _gone = self.child.kill();
        let _gone = self.child.wait();
    }

    fn last_words(&self) -> String {
        read_from(&self.log, self.log_begin).unwrap_or_default()
    }
}

/// Keeps the descriptors that this command has inherited from its children, which would hold an `flock` or a pipe of
/// the caller for as long as they run.
pub(super) fn withhold_descriptors() {
    close_fds::set_fds_cloexec_threadsafe(3, &[]);
}

/// The last lines of a log, as the cause of an error.
pub(super) fn log_end(log: &Path) -> String {
    read_from(log, 0)
        .map_or_else(|error| format!("cannot read its log: {error}"), |it| last_lines(&it))
}

fn last_lines(said: &str) -> String {
    match &said.lines().collect::<Vec<_>>()[..] {
        [] => "it logged nothing".to_owned(),
        lines => lines[lines.len().saturating_sub(LAST_LINES)..].join("\n"),
    }
}

/// Forms the cluster in the first node's data directory, unless an earlier start has already formed the cluster.
fn form(node: &LocalNode) -> Outcome<()> {
    match holdfast_node::form(&node.data_dir, Some(node.id)) {
        Ok(_) => Ok(()),
        Err(error) if error.code() == Code::ClusterExists.name() => Ok(()),
        Err(error) => Err(error.into()),
    }
}

fn arguments(node: &LocalNode, start: &Start, links: Links) -> Outcome<Vec<String>> {
    let mut arguments: Vec<String> = [
        "serve",
        "--own-session",
        "--data-dir",
        &node.data_dir.to_string_lossy(),
        "--client-addr",
        &node.endpoint,
    ]
    .map(str::to_owned)
    .to_vec();
    match links {
        Links::Direct => arguments.extend(["--peer-addr".to_owned(), node.peer.clone()]),
        Links::Network => {
            let listen = behind(node.id, ports::of(&node.peer).unwrap_or_default())?;
            arguments.extend(["--peer-addr".to_owned(), listen.to_string()]);
            arguments.extend(["--advertise-peer".to_owned(), node.peer.clone()]);
            arguments.extend(["--peer-source-addr".to_owned(), listen.ip().to_string()]);
        }
    }
    match start {
        Start::Existing | Start::Form => {}
        Start::Join(endpoints) => arguments.extend(["--join".to_owned(), endpoints.join(",")]),
    }
    if *start != Start::Existing {
        arguments.extend(["--node-id".to_owned(), node.id.to_string()]);
    }
    Ok(arguments)
}

/// Opens a log for appending, and makes it private: a master's command may print anything. Also returns its length.
pub(super) fn open_log(path: &Path) -> Outcome<(File, u64)> {
    let open = || -> io::Result<(File, u64)> {
        if let Some(dir) = path.parent() {
            fs::create_dir_all(dir)?;
        }
        let file = File::options().create(true).append(true).mode(0o600).open(path)?;
        make_private(&file)?;
        let begin = file.metadata()?.len();
        Ok((file, begin))
    };
    open().map_err(|error| Failure::file("open", path, &error))
}

fn read_from(path: &Path, begin: u64) -> io::Result<String> {
    let mut file = File::open(path)?;
    let begin = begin.max(file.metadata()?.len().saturating_sub(LAST_WORDS_BYTES));
    file.seek(SeekFrom::Start(begin))?;
    let mut bytes = Vec::new();
    file.take(LAST_WORDS_BYTES).read_to_end(&mut bytes)?;
    Ok(String::from_utf8_lossy_owned(bytes))
}

#[cfg(test)]
mod tests {
    //! Tests of how a node is started, and that the error with which it exits is found in its log.
    use super::*;

    fn node() -> LocalNode {
        LocalNode {
            id: 2,
            endpoint: "127.0.0.1:7490".to_owned(),
            peer: "127.0.0.1:7491".to_owned(),
            data_dir: "/d/n2".into(),
            made_here: true,
            log: "/l/n2.log".into(),
            joined: false,
            process: None,
        }
    }

    #[test]
    fn the_first_start_says_how_the_node_comes_to_its_cluster() {
        let line = |start| arguments(&node(), &start, Links::Direct).unwrap().join(" ");
        let common = "serve --own-session --data-dir /d/n2 --client-addr 127.0.0.1:7490 \
                      --peer-addr 127.0.0.1:7491";
        assert_eq!(line(Start::Existing), common);
        assert_eq!(line(Start::Form), format!("{common} --node-id 2"));
        assert_eq!(
            line(Start::Join(vec!["a:1".into(), "b:2".into()])),
            format!("{common} --join a:1,b:2 --node-id 2")
        );
    }

    #[test]
    fn behind_a_network_a_node_has_an_address_of_its_own() {
        let line = arguments(&node(), &Start::Existing, Links::Network).unwrap().join(" ");
        assert_eq!(
            line,
            "serve --own-session --data-dir /d/n2 --client-addr 127.0.0.1:7490 --peer-addr \
             127.77.0.2:7491 --advertise-peer 127.0.0.1:7491 --peer-source-addr 127.77.0.2"
        );
    }

    #[test]
    fn only_what_was_logged_since_the_start_is_read() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("logs/n2.log");
        drop(open_log(&path).unwrap());
        fs::write(&path, "error[bug]: long ago\n").unwrap();
        let (mut file, begin) = open_log(&path).unwrap();
        io::Write::write_all(&mut file, b"error[port-in-use]: port 7490 is in use\n").unwrap();
        let said = read_from(&path, begin).unwrap();
        assert_eq!(said, "error[port-in-use]: port 7490 is in use\n");
    }
}
