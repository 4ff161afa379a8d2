//! The file that records the masters of a local cluster.
//!
//! It follows the rules of the state file. It is a separate file, because earlier releases refuse a state file with
//! unknown fields.

use std::path::PathBuf;

use serde::{Deserialize, Serialize};

use super::places::Places;
use super::process::{ProcessId, ProcessState};
use super::state_file::{Lock, read_json, write_json};
use crate::output::Outcome;

const SCHEMA: &str = "holdfast.local-masters/v1";

/// A master of a local cluster: a process of `holdfast changesource claim … -- COMMAND`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct LocalMaster {
    pub(crate) name: String,
    pub(crate) changesource: String,
    /// The user's command. If it is empty, the master does numbered jobs.
    pub(crate) command: Vec<String>,
    /// The command's working directory.
    pub(crate) dir: PathBuf,
    /// The most recently started process, which may have exited.
    pub(crate) process: Option<ProcessId>,
}

#[derive(Serialize, Deserialize)]
struct Content {
    schema: String,
    masters: Vec<LocalMaster>,
}

impl LocalMaster {
    /// Loads the masters, in the order in which they were added.
    pub(crate) fn load_all(places: &Places) -> Outcome<Vec<LocalMaster>> {
        let content = read_json(&places.masters_file(), SCHEMA, |it: &Content| &it.schema)?;
        Ok(content.map(|it| it.masters).unwrap_or_default())
    }

    pub(crate) fn save_all(
        places: &Places,
        masters: Vec<LocalMaster>,
        _lock: &Lock,
    ) -> Outcome<()> {
        write_json(places, &places.masters_file(), &Content { schema: SCHEMA.to_owned(), masters })
    }

    pub(crate) fn state(&self) -> ProcessState {
        self.process.as_ref().map_or(ProcessState::Stopped, ProcessId::state)
    }

    /// The master's pid, unless it has stopped.
    pub(crate) fn pid(&self) -> Option<i32> {
        self.process.as_ref()?.live_pid()
    }
}
