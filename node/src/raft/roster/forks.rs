//! What greetings tell of copies and forks, kept for `standing::fork`.

use std::sync::{Mutex, MutexGuard};

use super::Roster;
use crate::store::boot_count::Fork;

#[derive(Default)]
pub(crate) struct Forks(Mutex<Inner>);

#[derive(Default)]
struct Inner {
    has_met_copy: bool,
    invitation: Option<Fork>,
    waits: Option<String>,
}

impl Forks {
    pub(super) fn met_copy(&self) {
        self.lock().has_met_copy = true;
    }

    /// Whether a member in doubt has answered since the last call.
    pub(crate) fn take_met_copy(&self) -> bool {
        std::mem::take(&mut self.lock().has_met_copy)
    }

    /// A fork of this cluster that was heard of since the last call.
    pub(crate) fn take_invitation(&self) -> Option<Fork> {
        self.lock().invitation.take()
    }

    /// What the moved nodes are waiting for, in words for the operator.
    pub(crate) fn waits(&self) -> Option<String> {
        self.lock().waits.clone()
    }

    pub(crate) fn set_waits(&self, waits: Option<String>) {
        self.lock().waits = waits;
    }

    fn lock(&self) -> MutexGuard<'_, Inner> {
        self.0.lock().expect("no code panics while it holds this lock")
    }
}

impl Roster {
    /// Takes note of the fork that began another node's cluster, if it is a fork of this one.
    pub(crate) fn note_invitation(&self, line: &str) {
        if let Some(fork) = Fork::parse(line).filter(|fork| fork.from == self.own.cluster_id) {
            self.forks.lock().invitation = Some(fork);
        }
    }

    pub(super) fn invitation(&self) -> String {
        self.own.fork.as_ref().map(Fork::to_string).unwrap_or_default()
    }
}
