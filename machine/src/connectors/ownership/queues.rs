//! First-come, first-served queues in which leases wait for a resource (a change source or a lock).
//!
//! # Model
//!
//! A *place* in a queue represents one lease that waits for a resource. Places are ordered by *ticket*, the revision at
//! which the lease joined the queue. If the lease's holder already waited under an earlier lease, the ticket is the
//! revision at which that earlier wait began. When a resource with waiters becomes free, the resource is recorded as
//! *freed*. A separate step then grants the resource to the first live lease, so that the grant has its own revision
//! and fencing token. Each kind of resource has its own queues, and all kinds share this code.
//!
//! # Invariants
//!
//! - A lease is in each resource's queue at most once, and is removed from all queues when it ends.
//! - A resource is recorded as freed if and only if it has a queue and is available to the first waiter.
//! - No request overtakes a waiter: a freed resource is granted to its waiters before a command touches it.
//!
//! # What it leaves out
//!
//! This module does not notify a waiter of its grant. The waiter sees the ordinary watch event that every grant
//! produces.

use std::fmt::Debug;

use serde::{Deserialize, Serialize};

use crate::base::encoding::{DecodeKey, EncodeKey};
use crate::base::fault::{Fault, Stop};
use crate::base::limits::{PLACES_PER_LEASE_MAX, WAITERS_PER_SOURCE_MAX};
use crate::base::refusal::Refusal;
use crate::base::table::{Described, Table, Txn, Value, View};
use crate::connectors::ownership::leases;

/// The queues for change sources. A group shares one queue, stored under its lowest change source id.
pub(crate) const SOURCES: Queues<i64> = Queues {
    places: Table::new(0x43, "place"),
    tickets: Table::new(0x44, "ticket"),
    freed: Table::new(0x45, "freed"),
    too_many_waiters: |source, actual, allowed| Refusal::TooManyWaiters {
        changesource: *source,
        actual,
        allowed,
    },
    too_many_places: |lease, actual, allowed| Refusal::TooManyPlaces { lease, actual, allowed },
};

/// The queues for one kind of resource. A key of type `K` identifies a resource within a namespace.
pub(crate) struct Queues<K> {
    /// The waiting leases, keyed by namespace, resource and ticket. Tickets give the order within a queue.
    pub(crate) places: Table<(String, K, u64), QueueRow>,
    /// Each waiter's ticket (its sort key in the queue), keyed by lease id and resource.
    pub(crate) tickets: Table<(u64, K), u64>,
    /// Resources that are free and have waiters.
    pub(crate) freed: Table<(String, K), ()>,
    pub(crate) too_many_waiters: fn(&K, u64, u64) -> Refusal,
    pub(crate) too_many_places: fn(u64, u64, u64) -> Refusal,
}

/// One waiter's row in a queue. Only a move changes it.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) struct QueueRow {
    pub(crate) lease: u64,
}

impl Value for QueueRow {
    const VERSION: u8 = 1;
    type At<'a> = QueueRow;
}

impl<K> Queues<K>
where
    K: DecodeKey + Debug + 'static,
    for<'a> &'a K: EncodeKey<Owned = K>,
{
    /// Adds a lease to a queue, after all leases that joined before revision `since`. A lease that is already waiting
    /// keeps its place. Returns how many leases are ahead in the queue. Reads the whole queue.
    pub(crate) fn join(
        &self,
        txn: &mut Txn<'_>,
        namespace: &str,
        thing: &K,
        lease: u64,
        since: u64,
    ) -> Result<u64, Stop> {
        let ticket = match self.tickets.get(txn.view(), (lease, thing))? {
            Some(ticket) => ticket,
            None => {
                let length = self.length(txn.view(), namespace, thing);
                self.insert(txn, (namespace, thing), lease, since, length)?
            }
        };
        Ok(self.ahead(txn.view(), (namespace, thing), ticket, WAITERS_PER_SOURCE_MAX)?)
    }

    /// Adds a lease that is not waiting yet to a queue of `length` waiters. Returns the lease's ticket (its sort key).
    pub(crate) fn insert(
        &self,
        txn: &mut Txn<'_>,
        (namespace, thing): (&str, &K),
        lease: u64,
        since: u64,
        length: u64,
    ) -> Result<u64, Stop> {
        if length >= WAITERS_PER_SOURCE_MAX {
            return Err((self.too_many_waiters)(thing, length, WAITERS_PER_SOURCE_MAX).into());
        }
        let places = self.tickets.keys(txn.view(), lease).count() as u64;
        if places >= PLACES_PER_LEASE_MAX {
            return Err((self.too_many_places)(lease, places, PLACES_PER_LEASE_MAX).into());
        }
        let ticket = (since..txn.revision)
            .find(|ticket| !self.places.contains(txn.view(), (namespace, thing, *ticket)))
            .unwrap_or(txn.revision);
        self.places.put(txn, (namespace, thing, ticket), &QueueRow { lease })?;
        self.tickets.put(txn, (lease, thing), &ticket)?;
        Ok(ticket)
    }

    /// Puts a lease that waits in this queue first. Each waiter ahead of it takes the ticket of the next one.
    pub(crate) fn put_first(
        &self,
        txn: &mut Txn<'_>,
        namespace: &str,
        thing: &K,
        lease: u64,
    ) -> Result<(), Fault> {
        let places: Vec<_> =
            self.places.scan(txn.view(), (namespace, thing)).collect::<Result<_, _>>()?;
        let mut next = lease;
        for ((_, _, ticket), displaced) in places {
            self.places.put(txn, (namespace, thing, ticket), &QueueRow { lease: next })?;
            self.tickets.put(txn, (next, thing), &ticket)?;
            if displaced.lease == lease {
                break;
            }
            next = displaced.lease;
        }
        Ok(())
    }

    pub(crate) fn length(&self, view: View<'_>, namespace: &str, thing: &K) -> u64 {
        self.places.keys(view, (namespace, thing)).count() as u64
    }

    /// Counts the waiters that are queued ahead of the waiter with this ticket. Stops counting at `at_most`.
    pub(crate) fn ahead(
        &self,
        view: View<'_>,
        queue: (&str, &K),
        ticket: u64,
        at_most: u64,
    ) -> Result<u64, Fault> {
        let mut ahead = 0;
        for key in self.places.keys(view, queue) {
            if ahead == at_most || key?.2 >= ticket {
                break;
            }
            ahead += 1;
        }
        Ok(ahead)
    }

    /// Whether a lease waits in this queue.
    pub(crate) fn has_place(
        &self,
        view: View<'_>,
        namespace: &str,
        thing: &K,
        lease: u64,
    ) -> Result<bool, Fault> {
        let Some(ticket) = self.tickets.get(view, (lease, thing))? else { return Ok(false) };
        let place = self.places.get(view, (namespace, thing, ticket))?;
        Ok(place.is_some_and(|place| place.lease == lease))
    }

    pub(crate) fn remove(
        &self,
        txn: &mut Txn<'_>,
        (namespace, thing): (&str, &K),
        ticket: u64,
        lease: u64,
    ) {
        self.places.delete(txn, (namespace, thing, ticket));
        self.tickets.delete(txn, (lease, thing));
    }

    /// Removes a lease from a queue. Returns false if it was not waiting.
    pub(crate) fn leave(
        &self,
        txn: &mut Txn<'_>,
        namespace: &str,
        thing: &K,
        lease: u64,
    ) -> Result<bool, Fault> {
        let Some(ticket) = self.tickets.get(txn.view(), (lease, thing))? else {
            return Ok(false);
        };
        if !self.places.contains(txn.view(), (namespace, thing, ticket)) {
            // The lease waits in another namespace. An import can give resources in two namespaces the same id.
            return Ok(false);
        }
        self.remove(txn, (namespace, thing), ticket, lease);
        if self.first(txn.view(), namespace, thing)?.is_none() {
            self.freed.delete(txn, (namespace, thing));
        }
        Ok(true)
    }

    /// Removes an ending lease from all queues.
    pub(crate) fn leave_all(
        &self,
        txn: &mut Txn<'_>,
        namespace: &str,
        lease: u64,
    ) -> Result<(), Fault> {
        for thing in self.awaited(txn.view(), lease)? {
            self.leave(txn, namespace, &thing, lease)?;
        }
        Ok(())
    }

    /// The resources that a lease waits for.
    pub(crate) fn awaited(&self, view: View<'_>, lease: u64) -> Result<Vec<K>, Fault> {
        self.tickets.keys(view, lease).map(|key| key.map(|(_, thing)| thing)).collect()
    }

    /// Records that a resource has become free.
    pub(crate) fn note_freed(
        &self,
        txn: &mut Txn<'_>,
        namespace: &str,
        thing: &K,
    ) -> Result<(), Fault> {
        if self.first(txn.view(), namespace, thing)?.is_some() {
            self.freed.put(txn, (namespace, thing), &())?;
        }
        Ok(())
    }

    /// Whether a resource is free and has waiters.
    pub(crate) fn is_freed(&self, view: View<'_>, namespace: &str, thing: &K) -> bool {
        self.freed.contains(view, (namespace, thing))
    }

    /// The first resource that is free and has waiters.
    pub(crate) fn first_freed(&self, view: View<'_>) -> Result<Option<(String, K)>, Fault> {
        let first = self.freed.scan_all(view).next().transpose()?;
        Ok(first.map(|(key, ())| key))
    }

    /// Dequeues and returns the first unexpired lease that waits for a freed resource. Drops expired leases on the way.
    pub(crate) fn take_first(
        &self,
        txn: &mut Txn<'_>,
        namespace: &str,
        thing: &K,
    ) -> Result<Option<u64>, Fault> {
        while let Some((ticket, lease)) = self.first(txn.view(), namespace, thing)? {
            self.remove(txn, (namespace, thing), ticket, lease);
            if leases::is_live(txn.view(), namespace, lease)? {
                return Ok(Some(lease));
            }
        }
        Ok(None)
    }

    /// Clears a resource's *freed* mark, which says that the resource is ready to be granted to a waiter.
    pub(crate) fn note_served(&self, txn: &mut Txn<'_>, namespace: &str, thing: &K) {
        self.freed.delete(txn, (namespace, thing));
    }

    /// Returns the ticket and the lease id of the first waiter in a queue. The lease may have expired.
    pub(crate) fn first(
        &self,
        view: View<'_>,
        namespace: &str,
        thing: &K,
    ) -> Result<Option<(u64, u64)>, Fault> {
        let first = self.places.scan(view, (namespace, thing)).next().transpose()?;
        Ok(first.map(|((_, _, ticket), place)| (ticket, place.lease)))
    }

    /// The live leases that wait for a resource, in queue order.
    pub(crate) fn waiting(
        &self,
        view: View<'_>,
        namespace: &str,
        thing: &K,
    ) -> Result<Vec<u64>, Fault> {
        let mut waiting = Vec::new();
        for row in self.places.scan(view, (namespace, thing)) {
            let (_, QueueRow { lease }) = row?;
            if leases::is_live(view, namespace, lease)? {
                waiting.push(lease);
            }
        }
        Ok(waiting)
    }

    /// Counts the waiters in all queues, including expired leases that have not been removed yet.
    pub(crate) fn places(&self, view: View<'_>) -> u64 {
        self.places.rows(view)
    }

    /// Describes a row of this file's tables.
    pub(crate) fn describe(&self, key: &[u8], value: Option<&[u8]>) -> Described {
        let of_queue = self.places.describe(key, value);
        of_queue
            .or_else(|| self.tickets.describe(key, value))
            .or_else(|| self.freed.describe(key, value))
    }

    /// Appends any violations of this file's invariants. `is_free` returns whether a resource is free, or `None` if the
    /// resource must not have a queue.
    pub(crate) fn audit(
        &self,
        view: View<'_>,
        is_free: impl Fn(&str, &K) -> Result<Option<bool>, Fault>,
        broken: &mut Vec<String>,
    ) -> Result<(), Fault> {
        let mut places = 0;
        for row in self.places.scan_all(view) {
            let ((namespace, thing, ticket), QueueRow { lease }) = row?;
            places += 1;
            if self.tickets.get(view, (lease, &thing))? != Some(ticket) {
                broken.push(format!("lease {lease} does not know that it waits for {thing:?}"));
            }
            if leases::named(view, lease)?.namespace != namespace {
                broken.push(format!("lease {lease} waits in {namespace}"));
            }
            let is_noted = self.is_freed(view, &namespace, &thing);
            if is_free(&namespace, &thing)? != Some(is_noted) {
                broken.push(format!("{thing:?} has a queue, and freed is {is_noted}"));
            }
        }
        if places != self.tickets.scan_all(view).count() {
            broken.push(format!("{places} places have more tickets"));
        }
        for row in self.freed.scan_all(view) {
            let ((namespace, thing), ()) = row?;
            if self.first(view, &namespace, &thing)?.is_none() {
                broken.push(format!("{thing:?} is freed, and nobody waits for it"));
            }
        }
        Ok(())
    }
}
