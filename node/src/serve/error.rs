//! Errors that keep a node from starting, or make it stop itself.

use std::fmt;
use std::net::SocketAddr;

use holdfast_transport::address::PEER_PORT;
use rustix::io::Errno;

use crate::assemble::Unusable;
use crate::config::Invalid;
use crate::request::node::Node;
use crate::store::{DENIED_HELP, DataDir, DirError, StoreError};
use crate::tasks::rejoin::Unfit;

/// After a recovery, the old directory stores a reason why no node may start in it again. That reason is this prefix,
/// followed by the id of the recovered cluster.
pub(crate) const RECOVERED_AS: &str = "recovered as cluster ";

/// Hint for the operator, added to errors about an empty or new data directory.
pub(super) const MOUNTED: &str = "if this machine was a member before, is the disk mounted?";

/// An error with a summary, a cause and a remedy. The field `code` names a section of the runbook.
#[derive(Debug)]
pub struct ServeError {
    code: &'static str,
    what: String,
    cause: String,
    help: String,
    asks_restart: bool,
}

impl ServeError {
    /// Creates an error that says what failed, why, and what to do about it.
    pub(crate) fn new(
        code: &'static str,
        what: impl Into<String>,
        cause: impl Into<String>,
        help: impl Into<String>,
    ) -> ServeError {
        ServeError {
            code,
            what: what.into(),
            cause: cause.into(),
            help: help.into(),
            asks_restart: false,
        }
    }

    /// The runbook section, such as `data-dir-in-use`.
    pub fn code(&self) -> &'static str {
        self.code
    }

    /// What failed.
    pub fn what(&self) -> &str {
        &self.what
    }

    /// Why the operation failed.
    pub fn cause(&self) -> &str {
        &self.cause
    }

    /// What to do about the error.
    pub fn help(&self) -> &str {
        &self.help
    }

    /// Whether the node can continue after a [`restart`](crate::runtime::process::restart).
    pub fn asks_restart(&self) -> bool {
        self.asks_restart
    }

    pub(super) fn restart() -> ServeError {
        let what = "this node has to start again to continue in its new cluster";
        let help = "start it again with the same command";
        ServeError { asks_restart: true, ..ServeError::new("node-fault", what, "", help) }
    }

    pub(super) fn invalid(invalid: &Invalid) -> ServeError {
        let what = format!("{} cannot be {}", invalid.field, invalid.value);
        let help = format!("change {} on the command line or in the config file", invalid.field);
        ServeError::new("bad-config", what, invalid.rule, help)
    }

    pub(super) fn users_unknown(error: &std::io::Error) -> ServeError {
        ServeError::new(
            "bad-config",
            "this node cannot keep other users of the machine out",
            format!("the kernel does not tell who owns a connection (sock_diag): {error}"),
            "in a sandbox, allow AF_NETLINK sockets; \
             to serve every user, add --allow-user all, or set HOLDFAST_ALLOW_USER=all",
        )
    }

    pub(super) fn bind(addr: SocketAddr, error: &std::io::Error) -> ServeError {
        let what = format!("cannot listen on {addr}");
        if error.kind() == std::io::ErrorKind::AddrInUse {
            let help = match addr.port() {
                PEER_PORT => {
                    "stop the other process, or choose another address with --peer-addr; the \
                     peer port does not follow the port of --client-addr"
                }
                _ => {
                    "stop the other process, or choose another address with --client-addr and \
                     --peer-addr"
                }
            };
            return ServeError::new("port-in-use", what, "another process listens there", help);
        }
        let help = "use an address of this machine and a port that this user may open";
        ServeError::new("cannot-listen", what, error.to_string(), help)
    }

    pub(super) fn threads(error: std::io::Error) -> ServeError {
        let (what, help) =
            ("cannot start the threads of the client port", "raise the limit of open files");
        ServeError::new("cannot-listen", what, error.to_string(), help)
    }

    pub(super) fn socket(error: std::io::Error) -> ServeError {
        let help = "start the node again";
        ServeError::new("cannot-listen", "a listening socket failed", error.to_string(), help)
    }

    fn damaged(cause: &dyn fmt::Display) -> ServeError {
        let what = "the data of this node cannot be used";
        let help = "do not start this node again from this directory: remove the node from the \
                    cluster, then join a new one with an empty data directory";
        ServeError::new("store-damaged", what, cause.to_string(), help)
    }

    /// The error for a read or write that the operating system has refused.
    pub(crate) fn inaccessible(cause: &str) -> ServeError {
        let help = match is_denied(cause) {
            true => DENIED_HELP,
            false => {
                "check the disk (dmesg), its free space (df -h) and the limit of open files, then try again"
            }
        };
        ServeError::new(
            "data-dir-unwritable",
            "a data directory cannot be read or written",
            cause,
            help,
        )
    }

    /// The error for a node that cannot be built from its directory.
    pub(super) fn unusable(dir: &DataDir, unusable: Unusable) -> ServeError {
        match unusable {
            Unusable::Store(error) => error.into(),
            Unusable::Damaged(cause) if is_of_system(&cause) => ServeError::inaccessible(&cause),
            Unusable::Damaged(cause) => ServeError::damaged(&cause),
            Unusable::Unfit(unfit) => {
                if let Unfit::Forgot(lost) = &unfit
                    && let Err(error) = dir.set_forgot(lost)
                {
                    tracing::error!("cannot record that this directory has lost data: {error}");
                }
                ServeError::unfit(&unfit)
            }
        }
    }

    /// Builds the error for a node that is no longer allowed to take part in its cluster.
    pub(super) fn unfit(unfit: &Unfit) -> ServeError {
        match unfit {
            Unfit::Replaced(by) => ServeError::replaced(by),
            Unfit::Removed => ServeError::removed(),
            Unfit::Copy(original) => ServeError::copy(original),
            Unfit::Forgot(lost) => ServeError::outdated(lost),
            Unfit::OldRelease(member) => ServeError::old_release(*member),
        }
    }

    /// The error for a node that has stopped itself.
    pub(super) fn stopped(node: &Node, text: &str) -> ServeError {
        if let Some(conflict) = node.inbox.committed.conflict() {
            let what = "the leader lacks writes that this node has committed";
            let help = "keep this data directory, which may have the only copy of them. To go on \
                        without them, remove the node (holdfast members remove) and join a new one \
                        with an empty data directory; to go back to them, stop all nodes and run \
                        holdfast recover on this directory";
            return ServeError::new("conflicting-history", what, conflict, help);
        }
        match node.dir.forgot() {
            Some(lost) => ServeError::outdated(&lost),
            None => ServeError::fault(text),
        }
    }

    /// Builds the error for a node whose directory has lost data that the node promised to keep.
    pub(super) fn outdated(lost: &str) -> ServeError {
        if let Some(by) = lost.strip_prefix(RECOVERED_AS) {
            return ServeError::replaced(by);
        }
        let what = "this data directory lacks data that its node has acknowledged";
        let help = "remove the node (holdfast members remove), then join a new one with an empty \
                    data directory. If the other nodes are no majority: holdfast help no-quorum. \
                    If you are moving the whole cluster, remove nothing: holdfast help \
                    outdated-directory";
        ServeError::new("outdated-directory", what, lost, help)
    }

    fn copy(original: &str) -> ServeError {
        let what = "this data directory is a copy of one that is in use";
        let cause = format!("the original is running at {original}");
        let help = "stop the original first, or join with an empty directory; never run a copy beside \
                    its original";
        ServeError::new("copied-directory", what, cause, help)
    }

    fn old_release(member: u64) -> ServeError {
        let what = "this release cannot run beside the other nodes";
        let cause = format!("n{member} runs a release before 0.13.0");
        let help = "upgrade to 0.13.0 first, which can open this directory, or stop all nodes and \
                    start them with this release";
        ServeError::new("old-release", what, cause, help)
    }

    fn removed() -> ServeError {
        let what = "this node was removed from its cluster";
        let cause = "the other nodes continue without it, and node ids are never reused";
        let help =
            "to add the machine again, use an empty data directory, and a new join line or --join";
        ServeError::new("removed", what, cause, help)
    }

    pub(super) fn replaced(by: &str) -> ServeError {
        let what = "the cluster of this node has been replaced";
        let cause = format!("cluster {by} was recovered from it");
        let help = "move this data directory aside, and join the new cluster with an empty one";
        ServeError::new("replaced", what, cause, help)
    }

    fn fault(text: &str) -> ServeError {
        let what = "the node stopped itself to protect acknowledged writes";
        // Match the system's message for EMFILE and ENFILE, because the storage engine passes on only the text.
        if text.contains("Too many open files") {
            let help = "the process ran out of file descriptors, not of disk: raise the limit of \
                        open files (LimitNOFILE= in the unit, or ulimit -n), then start it again";
            return ServeError::new("node-fault", what, text, help);
        }
        if is_denied(text) {
            return ServeError::new("node-fault", what, text, DENIED_HELP);
        }
        let help = "check the disk (dmesg; free space and inodes: df -h, df -i), then start the \
                    node again; if it stops again, remove the node and join a new one";
        ServeError::new("node-fault", what, text, help)
    }
}

/// Whether a message quotes an error of the operating system. openraft and a failed store pass on only the text.
pub(crate) fn is_of_system(text: &str) -> bool {
    text.contains("(os error ")
}

fn is_denied(text: &str) -> bool {
    [Errno::ACCESS, Errno::PERM].iter().any(|errno| text.contains(&errno.to_string()))
}

impl fmt::Display for ServeError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.what, self.cause)
    }
}

impl std::error::Error for ServeError {}

impl From<DirError> for ServeError {
    fn from(error: DirError) -> ServeError {
        ServeError::new(error.code(), error.to_string(), error.cause(), error.help())
    }
}

impl From<StoreError> for ServeError {
    fn from(error: StoreError) -> ServeError {
        let what = "the data directory cannot be opened";
        ServeError::new(error.code(), what, error.to_string(), error.help())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_error_of_the_system_is_no_reason_to_discard_a_node() {
        let temp = tempfile::tempdir().unwrap();
        let dir = DataDir::open(temp.path(), std::sync::Arc::new(|_: &str| {})).unwrap();
        let text = |errno| format!("read log entry 7: {}", std::io::Error::from(errno));
        let code = |text| ServeError::unusable(&dir, Unusable::Damaged(text)).code();
        assert_eq!(code(text(Errno::IO)), "data-dir-unwritable");
        assert_eq!(code("read log entry 7: its record is damaged".to_owned()), "store-damaged");
        assert_eq!(ServeError::fault(&text(Errno::ACCESS)).help(), DENIED_HELP);
    }

    #[test]
    fn a_want_of_descriptors_is_not_blamed_on_the_disk() {
        for errno in [rustix::io::Errno::MFILE, rustix::io::Errno::NFILE] {
            let error = std::io::Error::from(errno);
            let stopped = ServeError::fault(&format!("write /d/log/large/1.new: {error}"));
            assert!(stopped.help().contains("LimitNOFILE="), "{}", stopped.help());
        }
    }

    #[test]
    fn advice_for_a_full_disk_names_free_space() {
        let full = StoreError::io("open database", "/d/state-1".as_ref())(Errno::NOSPC.into());
        let cause = full.to_string();
        for error in [full.into(), ServeError::inaccessible(&cause), ServeError::fault(&cause)] {
            assert!(error.help().contains("free space"), "{}", error.help());
        }
    }
}
