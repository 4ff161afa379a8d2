//! Alarms: problems that this node reports in its status. An alarm can also make the node refuse writes.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

use crate::runtime::locked;

/// The alarms of one node; cheap to clone.
#[derive(Clone, Default)]
pub(crate) struct Alarms {
    raised: Arc<Mutex<BTreeMap<&'static str, String>>>,
}

/// A stored object on this node's disk is damaged or unreadable.
pub(crate) const COPY_DAMAGED: &str = "copy-damaged";
/// The states of two nodes differ, and no majority shows which is right.
pub(crate) const DIVERGED: &str = "diverged";
/// Free space on this node's disk is below the setting `disk_floor_bytes`.
pub(crate) const DISK_LOW: &str = "disk-low";
/// How the text of [`DISK_LOW`] begins if the free space is unknown.
pub(crate) const DISK_UNREAD: &str = "cannot read the free disk space";
/// A write has waited for this node's disk for a second or more.
pub(crate) const DISK_SLOW: &str = "disk-slow";
/// The quota is reached, so writes that grow the state are refused. Raised by the leader.
pub(crate) const QUOTA_FULL: &str = "quota-full";
/// The state is close to its quota. Raised by the leader.
pub(crate) const QUOTA_NEAR: &str = "quota-near";

/// The names of all alarms.
pub(crate) const ALL: [&str; 6] =
    [COPY_DAMAGED, DIVERGED, DISK_LOW, DISK_SLOW, QUOTA_FULL, QUOTA_NEAR];

impl Alarms {
    /// Raises an alarm or updates its text. Logs only when it is first raised.
    pub(crate) fn raise(&self, name: &'static str, text: String) {
        if locked(&self.raised).insert(name, text.clone()).is_none() {
            tracing::error!("alarm {name}: {text}");
        }
    }

    pub(crate) fn clear(&self, name: &'static str) {
        if locked(&self.raised).remove(name).is_some() {
            tracing::info!("alarm {name} cleared");
        }
    }

    pub(crate) fn is_raised(&self, name: &str) -> bool {
        locked(&self.raised).contains_key(name)
    }

    /// The text of an alarm, if it is raised.
    pub(crate) fn text(&self, name: &str) -> Option<String> {
        locked(&self.raised).get(name).cloned()
    }

    /// One line per raised alarm, sorted by name.
    pub(crate) fn lines(&self) -> Vec<String> {
        locked(&self.raised).iter().map(|(name, text)| format!("{name}: {text}")).collect()
    }

    /// Why writes are refused; `None` if writes are accepted.
    pub(crate) fn refuses_writes(&self) -> Option<String> {
        locked(&self.raised).get(DIVERGED).map(|text| format!("writes are refused: {text}"))
    }
}
