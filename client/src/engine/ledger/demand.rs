//! Which resources the callers of one lease still want, and which need a clean-up.
//!
//! Invariants:
//! - A resource has at most one clean-up at a time.
//! - After a call is cancelled, a whole round of that clean-up follows.

use std::collections::BTreeMap;
use std::sync::Mutex;

use tokio::sync::watch;

use super::Resource;
use crate::base::locked;

/// The locks are std locks, never held across an await or two at a time.
#[derive(Debug, Default)]
pub(crate) struct Demand {
    /// Each call in progress holds a receiver.
    calls: Mutex<BTreeMap<Resource, watch::Sender<()>>>,
    /// The places in queues that low-level calls took, each with the revision of its answer. The program may learn of
    /// the grant from its own watch, so a place also stands for the grant that it leads to.
    places: Mutex<BTreeMap<Resource, u64>>,
    /// The running clean-ups, and whether each needs another round.
    clean_ups: Mutex<BTreeMap<Resource, bool>>,
}

/// A call in progress that asks for a resource.
pub(crate) struct Interest<'a> {
    demand: &'a Demand,
    resource: Resource,
    /// `None` only during the drop.
    woken: Option<watch::Receiver<()>>,
}

impl Demand {
    pub(crate) fn join(&self, resource: Resource) -> Interest<'_> {
        let woken = locked(&self.calls).entry(resource.clone()).or_default().subscribe();
        Interest { demand: self, resource, woken: Some(woken) }
    }

    /// Whether no call is in progress, and no low-level call has a place.
    pub(crate) fn is_empty(&self) -> bool {
        let has_calls = !locked(&self.calls).is_empty();
        !has_calls && locked(&self.places).is_empty()
    }

    pub(crate) fn has_call(&self, resources: &[Resource]) -> bool {
        self.first_with_call(resources).is_some()
    }

    /// Waits until no call asks for any of these resources.
    pub(crate) async fn calls_ended(&self, resources: &[Resource]) {
        while let Some(calls) = self.first_with_call(resources) {
            calls.closed().await;
        }
    }

    /// Tells the calls that wait for these resources to ask again.
    pub(crate) fn wake(&self, resources: &[Resource]) {
        let calls = locked(&self.calls);
        for waiting in resources.iter().filter_map(|resource| calls.get(resource)) {
            waiting.send_replace(());
        }
    }

    pub(crate) fn note_place(&self, resource: Resource, revision: u64) {
        locked(&self.places).insert(resource, revision);
    }

    pub(crate) fn has_place(&self, resources: &[Resource]) -> bool {
        let places = locked(&self.places);
        resources.iter().any(|resource| places.contains_key(resource))
    }

    /// Forgets a place that was taken before `revision`. A token is the revision of its grant.
    pub(crate) fn end_place(&self, resource: &Resource, revision: u64) {
        let mut places = locked(&self.places);
        if places.get(resource).is_some_and(|taken| *taken < revision) {
            places.remove(resource);
        }
    }

    /// Asks for a round of clean-up. Returns whether the caller must start the task for it.
    pub(crate) fn request_clean_up(&self, resource: Resource) -> bool {
        locked(&self.clean_ups).insert(resource, true).is_none()
    }

    /// Returns whether the clean-up has a round to do. If not, its task must end.
    pub(crate) fn next_round(&self, resource: &Resource) -> bool {
        let mut clean_ups = locked(&self.clean_ups);
        let is_due = clean_ups.get_mut(resource).is_some_and(std::mem::take);
        if !is_due {
            clean_ups.remove(resource);
        }
        is_due
    }

    fn first_with_call(&self, resources: &[Resource]) -> Option<watch::Sender<()>> {
        let calls = locked(&self.calls);
        resources.iter().find_map(|resource| calls.get(resource)).cloned()
    }
}

impl Interest<'_> {
    /// Waits for a [`Demand::wake`] that this call has not seen yet.
    pub(crate) async fn woken(&mut self) {
        let woken = self.woken.as_mut().expect("only the drop takes it");
        woken.changed().await.expect("the sender stays while it has a receiver");
    }
}

impl Drop for Interest<'_> {
    fn drop(&mut self) {
        let mut calls = locked(&self.demand.calls);
        self.woken = None;
        if calls.get(&self.resource).is_some_and(watch::Sender::is_closed) {
            calls.remove(&self.resource);
        }
    }
}
