//! Where a local cluster keeps its files.
//!
//! The state file, lock and logs are in `$XDG_STATE_HOME/holdfast/local/<name>/`. By default, the data is in
//! `$XDG_DATA_HOME/holdfast/local/<name>/n1` and so on. A temporary cluster keeps all its files under one directory of
//! its own.

use std::path::{Path, PathBuf};

use super::name::LocalName;
use crate::output::{Code, Failure, Outcome, shell};
use crate::system::environment;
use crate::words::node_name;

/// The files of one local cluster.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Places {
    pub(crate) name: LocalName,
    /// The directory that contains the state file, the lock file and the logs.
    pub(crate) state_dir: PathBuf,
    /// The parent of the nodes' data directories, unless `holdfast up` was given another location.
    pub(crate) data_dir: PathBuf,
}

impl Places {
    /// Returns the file locations of the named cluster, as determined by environment variables.
    pub(crate) fn of(name: &LocalName) -> Outcome<Self> {
        let state = base_dir("XDG_STATE_HOME", ".local/state")?;
        let data = base_dir("XDG_DATA_HOME", ".local/share")?;
        Ok(Self {
            name: name.clone(),
            state_dir: state.join("holdfast/local").join(name.as_str()),
            data_dir: data.join("holdfast/local").join(name.as_str()),
        })
    }

    /// Returns the file locations of a temporary cluster, all of which are under `root`.
    pub(crate) fn under(root: &Path) -> Self {
        Self {
            name: LocalName::default_name(),
            state_dir: root.join("state"),
            data_dir: root.join("data"),
        }
    }

    /// The file that lists the nodes.
    pub(crate) fn state_file(&self) -> PathBuf {
        self.state_dir.join("cluster.json")
    }

    /// The file that lists the masters.
    pub(crate) fn masters_file(&self) -> PathBuf {
        self.state_dir.join("masters.json")
    }

    /// The file that lists the other users that the nodes serve.
    pub(crate) fn users_file(&self) -> PathBuf {
        self.state_dir.join("users.json")
    }

    pub(crate) fn master_log(&self, name: &str) -> PathBuf {
        self.state_dir.join("logs/masters").join(format!("{name}.log"))
    }

    /// The file that a command locks while it changes the cluster.
    pub(crate) fn lock_file(&self) -> PathBuf {
        self.state_dir.join("lock")
    }

    pub(crate) fn log_file(&self, id: u64) -> PathBuf {
        self.state_dir.join("logs").join(format!("{}.log", node_name(id)))
    }

    /// Returns the log file of the proxy process that relays traffic between the nodes.
    pub(crate) fn network_log(&self) -> PathBuf {
        self.state_dir.join("logs/network.log")
    }

    /// The flag that selects this cluster on a command line. Empty for the default cluster.
    pub(crate) fn name_flag(&self) -> String {
        if self.name.is_default() {
            String::new()
        } else {
            format!(" {}", shell::option("--name", self.name.as_str()))
        }
    }
}

fn base_dir(variable: &str, below_home: &str) -> Outcome<PathBuf> {
    let default = || Some(environment::absolute_path("HOME")?.join(below_home));
    environment::absolute_path(variable).or_else(default).ok_or_else(|| {
        Failure::new(Code::LocalFiles, "there is no place for a local cluster's files")
            .cause(format!("neither {variable} nor HOME holds an absolute path"))
            .help(format!("set HOME or {variable}"))
    })
}
