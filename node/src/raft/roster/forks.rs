//! Stores what `Hello` calls revealed about copied data directories and cluster forks, for `rejoin::fork` to read.

use std::sync::Mutex;

use crate::runtime::locked;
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
        locked(&self.0).has_met_copy = true;
    }

    /// Returns whether a member in doubt (on a copied directory) has answered a greeting, and resets that flag.
    pub(crate) fn take_met_copy(&self) -> bool {
        std::mem::take(&mut locked(&self.0).has_met_copy)
    }

    pub(super) fn invite(&self, fork: Fork) {
        locked(&self.0).invitation = Some(fork);
    }

    /// Returns a fork of this cluster that was announced since this function was last called.
    pub(crate) fn take_invitation(&self) -> Option<Fork> {
        locked(&self.0).invitation.take()
    }

    /// Returns a message for the operator that says what the nodes on moved or copied directories are waiting for.
    pub(crate) fn waits(&self) -> Option<String> {
        locked(&self.0).waits.clone()
    }

    pub(crate) fn set_waits(&self, waits: Option<String>) {
        locked(&self.0).waits = waits;
    }
}
