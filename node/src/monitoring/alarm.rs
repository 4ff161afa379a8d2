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
/// How the text of an alarm begins if the free space is unknown: [`DISK_SLOW`] if the disk does not answer, and
/// [`DISK_LOW`] if it answers with an error.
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

    /// Clears an alarm that has several causes, if its text names the one that has ended.
    pub(crate) fn clear_if(&self, name: &'static str, has_ended: impl Fn(&str) -> bool) {
        if self.text(name).is_some_and(|text| has_ended(&text)) {
            self.clear(name);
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
