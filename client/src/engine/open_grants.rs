//! The claims and locks that the program has *open*: it still has their guards, or their turns still run.
//!
//! Nothing ties a task or a thread to a guard. So once an open grant has *lapsed*, which means that it is lost as far as
//! this client knows, each write that has no grant of its own carries that grant's fence.
//!
//! Invariants:
//! - A write looks at the grants only once the [`Alarm`] is due, so it costs the same beside any number of live ones.
//! - Code that can make a grant lapse earlier sets the alarm before anybody can see the change.

use std::collections::BTreeMap;
use std::fmt::Debug;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};

use tokio::sync::watch;

use super::cluster_id::ClusterId;
use super::grants::{Grant, Resource};
use crate::base::{BootTime, locked};

/// The open grants of a client and its clones.
#[derive(Debug, Default)]
pub(crate) struct OpenGrants {
    // A std lock, never held across an await.
    book: Mutex<Book>,
    pub(crate) alarm: Alarm,
}

/// The time before which no open grant lapses, in nanoseconds since boot. Clones share it.
#[derive(Debug, Clone, Default)]
pub(crate) struct Alarm(Arc<AtomicU64>);

/// Tells what has become of a grant. The leases that know are a layer above this one.
pub(crate) trait Tenure: Debug + Send + Sync {
    fn standing(&self) -> Standing;
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Standing {
    /// It lapses at this time, unless it is renewed.
    LiveUntil(BootTime),
    Lapsed,
    /// The program has closed its lease.
    GivenUp,
}

/// What keeps a grant open.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Keeper {
    Guard,
    Turn,
}

/// Keeps a grant open until it is dropped.
#[derive(Debug)]
pub(crate) struct Listing {
    grants: Arc<OpenGrants>,
    key: Key,
}

/// A namespace, a resource in it, and a number that rises with each grant that is opened.
type Key = (String, Resource, u64);

#[derive(Debug, Default)]
struct Book {
    open: BTreeMap<Key, Open>,
    opened_count: u64,
    /// The cluster for which the alarm was last set.
    cluster: Option<ClusterId>,
}

#[derive(Debug)]
struct Open {
    grant: Arc<Grant>,
    keeper: Keeper,
    tenure: Box<dyn Tenure>,
}

impl OpenGrants {
    /// Opens a grant. It replaces the lapsed ones of its lock or change source.
    pub(crate) fn open(
        self: &Arc<Self>,
        grant: Arc<Grant>,
        keeper: Keeper,
        tenure: Box<dyn Tenure>,
    ) -> Listing {
        let mut book = locked(&self.book);
        book.opened_count += 1;
        let key = (grant.namespace.clone(), grant.resource(), book.opened_count);
        let older = (key.0.clone(), key.1.clone(), 0)..key.clone();
        book.open
            .extract_if(older, |_, old| old.standing(Some(&grant.cluster)) == Standing::Lapsed)
            .for_each(drop);
        match tenure.standing() {
            Standing::LiveUntil(until) => self.alarm.set(until),
            Standing::Lapsed => self.alarm.ring(),
            Standing::GivenUp => {}
        }
        book.open.insert(key.clone(), Open { grant, keeper, tenure });
        Listing { grants: self.clone(), key }
    }

    /// Closes the grant with this token, which the program is releasing by number.
    pub(crate) fn close(&self, namespace: &str, resource: &Resource, token: u64) {
        let key = |number| (namespace.to_owned(), resource.clone(), number);
        let mut book = locked(&self.book);
        book.open
            .extract_if(key(0)..=key(u64::MAX), |_, open| open.grant.fence == token)
            .for_each(drop);
    }

    /// One open grant that has lapsed for a write to `cluster`, and one in `namespace` if possible.
    pub(super) fn lapsed(
        &self,
        namespace: &str,
        cluster: Option<&ClusterId>,
    ) -> Option<(Arc<Grant>, Keeper)> {
        let mut book = locked(&self.book);
        if book.open.is_empty() || (book.cluster.as_ref() == cluster && !self.alarm.is_due()) {
            return None;
        }
        book.cluster = cluster.cloned();
        self.alarm.clear();
        let (mut found, mut replaced) = (None::<&Open>, Vec::new());
        let mut newest = None::<&Grant>;
        for (key, open) in book.open.iter().rev() {
            newest.take_if(|newest| !newest.is_for_same(&open.grant));
            let is_newest = newest.get_or_insert(&open.grant).fence == open.grant.fence;
            match open.standing(cluster.map(|id| &**id)) {
                Standing::LiveUntil(until) => self.alarm.set(until),
                Standing::GivenUp => {}
                Standing::Lapsed if !is_newest => replaced.push(key.clone()),
                Standing::Lapsed => {
                    self.alarm.ring();
                    if found.is_none() || key.0 == namespace {
                        found = Some(open);
                    }
                }
            }
        }
        let found = found.map(|open| (open.grant.clone(), open.keeper));
        for key in &replaced {
            book.open.remove(key);
        }
        found
    }
}

impl Open {
    /// A grant does not outlast its cluster, even if no renewal has noticed the new one yet.
    fn standing(&self, cluster: Option<&str>) -> Standing {
        match self.tenure.standing() {
            Standing::LiveUntil(_) if cluster.is_some_and(|id| id != self.grant.cluster) => {
                Standing::Lapsed
            }
            standing @ (Standing::LiveUntil(_) | Standing::Lapsed | Standing::GivenUp) => standing,
        }
    }
}

impl Alarm {
    /// Makes the alarm due at `at`, unless it is due earlier.
    pub(crate) fn set(&self, at: BootTime) {
        self.0.fetch_min(nanos(at), Ordering::SeqCst);
    }

    /// Sets a flag that makes a grant lapse, and the alarm with it. Returns whether the flag was set before.
    pub(crate) fn raise(&self, is_lost: &watch::Sender<bool>) -> bool {
        !is_lost.send_if_modified(|is_lost| {
            self.ring();
            !std::mem::replace(is_lost, true)
        })
    }

    /// Makes the alarm due now.
    pub(crate) fn ring(&self) {
        self.0.store(0, Ordering::SeqCst);
    }

    fn clear(&self) {
        self.0.store(u64::MAX, Ordering::SeqCst);
    }

    fn is_due(&self) -> bool {
        self.0.load(Ordering::SeqCst) <= nanos(BootTime::now())
    }
}

impl Drop for Listing {
    fn drop(&mut self) {
        locked(&self.grants.book).open.remove(&self.key);
    }
}

fn nanos(time: BootTime) -> u64 {
    time.since_boot().as_nanos().try_into().unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    //! Tests of which grant a write finds, and of how many it looks at.

    use std::time::Duration;

    use super::*;
    use crate::engine::grants::Kind;

    /// A standing that the test sets, and how often it was read.
    #[derive(Debug, Clone)]
    struct Told(Arc<Mutex<(Standing, usize)>>);

    impl Tenure for Told {
        fn standing(&self) -> Standing {
            let mut told = locked(&self.0);
            told.1 += 1;
            told.0
        }
    }

    fn told(standing: Standing) -> Told {
        Told(Arc::new(Mutex::new((standing, 0))))
    }

    fn live() -> Told {
        told(Standing::LiveUntil(BootTime::now() + Duration::from_secs(3600)))
    }

    fn open(
        grants: &Arc<OpenGrants>,
        namespace: &str,
        name: &str,
        token: u64,
        told: &Told,
    ) -> Listing {
        let grant = Grant::new(
            namespace,
            ("one".to_owned(), Vec::new()),
            Kind::Lock { session: None },
            name,
            token,
        );
        grants.open(Arc::new(grant), Keeper::Guard, Box::new(told.clone()))
    }

    fn lapsed(grants: &OpenGrants, namespace: &str) -> Option<u64> {
        grants.lapsed(namespace, Some(&"one".into())).map(|(grant, _)| grant.fence)
    }

    #[test]
    fn writes_do_not_look_at_live_grants() {
        let (grants, live) = (Arc::default(), live());
        let _held =
            Vec::from_iter((0..1000).map(|nth| open(&grants, "a", &nth.to_string(), nth, &live)));
        assert_eq!(lapsed(&grants, "a"), None);
        let looks = locked(&live.0).1;
        assert!((0..100).all(|_| lapsed(&grants, "a").is_none()));
        assert_eq!(locked(&live.0).1, looks);
    }

    // guarantee: fenced-writes
    #[test]
    fn a_deadline_needs_no_timer() {
        let (grants, live) = (Arc::default(), live());
        let _other = open(&grants, "a", "other", 1, &live);
        assert_eq!(lapsed(&grants, "a"), None);
        let frozen = told(Standing::LiveUntil(BootTime::now()));
        let _held = open(&grants, "a", "lock", 2, &frozen);
        locked(&frozen.0).0 = Standing::Lapsed;
        assert_eq!([lapsed(&grants, "a"), lapsed(&grants, "a")], [Some(2); 2]);
    }

    #[test]
    fn a_grant_of_the_same_namespace_comes_first() {
        let (grants, lost) = (Arc::default(), told(Standing::Lapsed));
        let _held = [("a", 1), ("b", 2), ("c", 3)]
            .map(|(at, token)| open(&grants, at, "lock", token, &lost));
        assert_eq!([lapsed(&grants, "b"), lapsed(&grants, "d")], [Some(2), Some(3)]);
    }

    #[test]
    fn a_newer_grant_replaces_one_whose_loss_is_noticed_later() {
        let (grants, old) = (Arc::default(), live());
        let (_old, new) =
            (open(&grants, "a", "lock", 1, &old), open(&grants, "a", "lock", 2, &live()));
        locked(&old.0).0 = Standing::Lapsed;
        assert_eq!(lapsed(&grants, "a"), None);
        drop(new);
        grants.alarm.ring();
        assert_eq!(lapsed(&grants, "a"), None);
    }

    // guarantee: fenced-writes
    #[test]
    fn a_grant_lapses_with_its_cluster() {
        let grants = Arc::default();
        let _held = open(&grants, "a", "lock", 1, &live());
        assert_eq!(lapsed(&grants, "a"), None);
        assert!(grants.lapsed("a", Some(&"two".into())).is_some());
    }
}
