//! Locks: names that a few may hold at a time, each for as long as its lease lives.
//!
//! # Model
//!
//! A lock has slots, one unless its first caller asks for more. A lease takes a free slot, or stands in line for
//! one (`queues.rs`). The grant's *token* is the revision that gave it: proof for writes ([`fenced`](crate::fenced))
//! and for everything outside that compares tokens. Slots have numbers, from 0 on, and may have names.
//!
//! # Invariants
//!
//! - There are never more holders than slots, no two in one slot, and each is a lease of its own.
//! - A token is the revision of its grant: it rises with every grant, also of a lock that was gone in between.
//! - A lock has rows while it is held or waited for, and none before and after. Its slots stay the same meanwhile.
//! - A free slot goes to the first lease in the queue before any other lease can have it.
//!
//! # What it leaves out
//!
//! Renewing and ending leases: `masters.rs` does that for all of them.

use serde::{Deserialize, Serialize};

use crate::connectors::ownership::leases;
use crate::connectors::ownership::queues::Queues;
use crate::ground::fault::{Fault, Stop};
use crate::ground::level;
use crate::ground::limits::PAGE_MAX;
use crate::ground::operation::{Context, Operation};
#[cfg(feature = "plant")]
use crate::ground::plant::{self, Plant};
use crate::ground::refusal::{Field, Refusal, check_bounds, check_name};
use crate::ground::rows::State;
use crate::ground::table::{self, Described, Table, Txn, Value, View};

/// Most slots of a lock: a grant looks at all holders.
pub const SLOTS_MAX: u64 = 1024;
/// Most bytes of the names of a lock's slots (8 KiB), which are compared with each request for it.
pub const SLOTS_BYTES_MAX: u64 = 8 << 10;
/// Most locks that one lease holds or waits for: they all go in one step when it ends.
pub const LOCKS_PER_LEASE_MAX: u64 = 1024;

/// Locks by namespace and name.
const LOCKS: Table<(String, String), Lock> = Table::new(0x70, "lock");
/// Grants by namespace, lock and slot.
const GRANTS: Table<(String, String, u64), Grant> = Table::new(0x71, "grant of a lock");
/// Slots by lease and lock.
const HELD: Table<(u64, String), u64> = Table::new(0x72, "held lock");
/// The queues for locks.
const QUEUES: Queues<String> = Queues {
    places: Table::new(0x73, "place at a lock"),
    tickets: Table::new(0x74, "ticket for a lock"),
    freed: Table::new(0x75, "freed lock"),
    too_many_waiters: |lock, actual, allowed| Refusal::TooManyAtLock {
        lock: lock.clone(),
        actual,
        allowed,
    },
    too_many_places: |lease, actual, allowed| Refusal::TooManyLocks { lease, actual, allowed },
};

/// A lock that is in use.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Lock {
    /// Never changes while there is this row.
    slots: Slots,
    /// How many of them are held.
    held: u64,
}

/// A grant. Never changes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Grant {
    lease: u64,
    token: u64,
}

impl Value for Lock {
    const VERSION: u8 = 1;
    type At<'a> = Lock;
}

impl Value for Grant {
    const VERSION: u8 = 1;
    type At<'a> = Grant;
}

/// How many may hold a lock at a time.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Slots {
    /// So many, known by their numbers.
    Count(u64),
    /// One for each name.
    Named(Vec<String>),
}

impl Slots {
    /// How many there are.
    pub fn count(&self) -> u64 {
        match self {
            Slots::Count(count) => *count,
            Slots::Named(names) => names.len() as u64,
        }
    }

    fn text_bytes(&self) -> usize {
        /// The longest length of a name, beside it.
        const LENGTH_BYTES: usize = 3;
        match self {
            Slots::Count(_) => 0,
            Slots::Named(names) => names.iter().map(|name| name.len() + LENGTH_BYTES).sum(),
        }
    }

    fn validate(&self) -> Result<(), Refusal> {
        check_bounds(Field::Slots, self.count(), 1..=SLOTS_MAX)?;
        let Slots::Named(names) = self else { return Ok(()) };
        names.iter().try_for_each(|name| check_name(Field::SlotName, name))?;
        check_bounds(Field::SlotName, self.text_bytes() as u64, 1..=SLOTS_BYTES_MAX)?;
        let mut sorted: Vec<&String> = names.iter().collect();
        sorted.sort_unstable();
        match sorted.windows(2).any(|pair| pair[0] == pair[1]) {
            true => Err(Refusal::RepeatedSlot),
            false => Ok(()),
        }
    }
}

impl std::fmt::Display for Slots {
    /// For people. Stored with a refusal, so it never changes.
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Slots::Count(1) => f.write_str("1 slot"),
            Slots::Count(count) => write!(f, "{count} slots"),
            Slots::Named(names) => write!(f, "{} named slots", names.len()),
        }
    }
}

/// A write.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[expect(missing_docs, reason = "fields are what their names say; the others are described")]
pub enum Command {
    /// Opens a lease for locks alone: it makes no master active.
    OpenLease {
        namespace: String,
        /// How long it lives without a renewal.
        ttl_ms: u64,
        /// How long it lives at most once its holder's connection has broken; 0: as long as ever.
        grace_ms: u64,
    },
    /// Takes a free slot of a lock.
    Acquire {
        namespace: String,
        name: String,
        slots: Slots,
        lease: u64,
        /// Whether the lease stands in line if no slot is free.
        waits: bool,
        /// The first lease under which its holder has waited for this grant; 0 for a new waiter.
        first_lease: u64,
    },
    /// Gives a slot back, if it is held under this token.
    Release { namespace: String, name: String, token: u64 },
    /// Does not wait any more.
    StopWaiting { namespace: String, name: String, lease: u64 },
}

/// What a write did.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Reply {
    /// The lease is open.
    Lease {
        /// Its id: the revision that opened it.
        lease: u64,
    },
    /// The lease holds the lock.
    Granted {
        /// The fence: the revision of the grant.
        token: u64,
        /// Which slot it has.
        slot: u64,
    },
    /// No slot is free; the lease waits for one.
    Waiting {
        /// How many wait before it.
        ahead: u64,
    },
    /// No slot is free; nothing changed.
    Taken,
    /// Whether the lock was held under that token.
    Released(bool),
    /// Whether the lease waited.
    Stopped(bool),
}

impl Command {
    fn namespace(&self) -> &str {
        match self {
            Command::OpenLease { namespace, .. }
            | Command::Acquire { namespace, .. }
            | Command::Release { namespace, .. }
            | Command::StopWaiting { namespace, .. } => namespace,
        }
    }

    /// The lock that it is about.
    fn lock(&self) -> Option<(&str, &String)> {
        match self {
            Command::OpenLease { .. } => None,
            Command::Acquire { namespace, name, .. }
            | Command::Release { namespace, name, .. }
            | Command::StopWaiting { namespace, name, .. } => Some((namespace, name)),
        }
    }
}

impl Operation for Command {
    type Reply = Reply;

    fn validate(&self) -> Result<(), Refusal> {
        check_name(Field::Namespace, self.namespace())?;
        if let Some((_, name)) = self.lock() {
            check_name(Field::Name, name)?;
        }
        match self {
            Command::OpenLease { ttl_ms, grace_ms, .. } => leases::check_times(*ttl_ms, *grace_ms),
            Command::Acquire { slots, .. } => slots.validate(),
            Command::Release { .. } | Command::StopWaiting { .. } => Ok(()),
        }
    }

    fn level(&self) -> u32 {
        level::LOCKS
    }

    fn text_bytes(&self) -> usize {
        let slots = match self {
            Command::Acquire { slots, .. } => slots.text_bytes(),
            Command::OpenLease { .. } | Command::Release { .. } | Command::StopWaiting { .. } => 0,
        };
        self.namespace().len() + self.lock().map_or(0, |(_, name)| name.len()) + slots
    }

    fn growth(&self, view: View<'_>) -> Result<u64, Fault> {
        Ok(match self {
            Command::Acquire { name, lease, .. } if is_new(view, *lease, name) => {
                table::of_rows(4, 3 * self.text_bytes())
            }
            // Any number can be opened, unlike leases of masters. The secret that they have takes a row's room.
            Command::OpenLease { .. } => table::of_rows(3, self.text_bytes()),
            Command::Acquire { .. } | Command::Release { .. } | Command::StopWaiting { .. } => 0,
        })
    }

    fn lapsed_in_the_way(&self, view: View<'_>) -> Result<Option<u64>, Fault> {
        let Some((namespace, name)) = self.lock() else { return Ok(None) };
        if leases::first_deadline(view)?.is_none_or(|(deadline_ms, _)| deadline_ms > view.clock_ms)
        {
            return Ok(None);
        }
        for row in GRANTS.scan(view, (namespace, name)) {
            let (_, Grant { lease, .. }) = row?;
            if leases::named(view, lease)?.has_lapsed(view.clock_ms) {
                return Ok(Some(lease));
            }
        }
        Ok(None)
    }

    fn is_awaited(&self, view: View<'_>) -> Result<bool, Fault> {
        Ok(self.lock().is_some_and(|(ns, name)| QUEUES.is_freed(view, ns, name)))
    }

    fn serve(&self, txn: &mut Txn<'_>) -> Result<(), Fault> {
        self.lock().map_or(Ok(()), |(namespace, name)| serve(txn, namespace, name))
    }

    fn apply(&self, txn: &mut Txn<'_>, _: Context) -> Result<Reply, Stop> {
        match self {
            Command::OpenLease { namespace, ttl_ms, grace_ms } => {
                let (instance, times) = (leases::Instance([0; 32]), (*ttl_ms, *grace_ms));
                let lease = leases::open(txn, namespace, leases::NO_MASTER, instance, times)?;
                Ok(Reply::Lease { lease })
            }
            Command::Acquire { namespace, name, slots, lease, waits, first_lease } => {
                leases::live(txn.view(), namespace, *lease)?;
                // The id of a lease is a revision.
                let since = if *first_lease == 0 { txn.revision } else { *first_lease };
                acquire(txn, (namespace, name), slots, *lease, waits.then_some(since))
            }
            Command::Release { namespace, name, token } => {
                release(txn, namespace, name, *token).map(Reply::Released).map_err(Stop::from)
            }
            Command::StopWaiting { namespace, name, lease } => {
                let waited = QUEUES.leave(txn, namespace, name, *lease)?;
                settle(txn, namespace, name)?;
                Ok(Reply::Stopped(waited))
            }
        }
    }
}

fn acquire(
    txn: &mut Txn<'_>,
    (namespace, name): (&str, &String),
    slots: &Slots,
    lease: u64,
    waits_since: Option<u64>,
) -> Result<Reply, Stop> {
    let lock = LOCKS.get(txn.view(), (namespace, name))?;
    let lock = lock.unwrap_or_else(|| Lock { slots: slots.clone(), held: 0 });
    if lock.slots != *slots {
        let (present, asked) = (lock.slots.to_string(), slots.to_string());
        let asked = if asked == present { "these names in this order".to_owned() } else { asked };
        return Err(Refusal::OtherSlots { lock: name.clone(), present, asked }.into());
    }
    if let Some(slot) = HELD.get(txn.view(), (lease, name))? {
        let Grant { token, .. } = granted(txn.view(), namespace, name, slot)?;
        return Ok(Reply::Granted { token, slot });
    }
    // Places count, so that no waiter is refused when its turn comes.
    let actual =
        HELD.keys(txn.view(), lease).count() + QUEUES.tickets.keys(txn.view(), lease).count();
    let (actual, allowed) = (actual as u64, LOCKS_PER_LEASE_MAX);
    if actual >= allowed && is_new(txn.view(), lease, name) {
        return Err(Refusal::TooManyLocks { lease, actual, allowed }.into());
    }
    let count = lock.slots.count();
    #[cfg(feature = "plant")]
    let count = count + u64::from(plant::is(Plant::OneSlotMore));
    if lock.held < count {
        return Ok(grant(txn, (namespace, name), lock, lease)?);
    }
    match waits_since {
        Some(since) => {
            Ok(Reply::Waiting { ahead: QUEUES.join(txn, namespace, name, lease, since)? })
        }
        None => Ok(Reply::Taken),
    }
}

/// Whether a lease neither holds a lock nor waits for it.
fn is_new(view: View<'_>, lease: u64, name: &String) -> bool {
    !HELD.contains(view, (lease, name)) && !QUEUES.tickets.contains(view, (lease, name))
}

/// Gives the first free slot to a lease.
fn grant(
    txn: &mut Txn<'_>,
    (namespace, name): (&str, &String),
    lock: Lock,
    lease: u64,
) -> Result<Reply, Fault> {
    let mut slot = 0;
    for key in GRANTS.keys(txn.view(), (namespace, name)) {
        if key?.2 != slot {
            break;
        }
        slot += 1;
    }
    let token = txn.revision;
    #[cfg(feature = "plant")]
    let token = plant::token(token);
    LOCKS.put(txn, (namespace, name), &Lock { held: lock.held + 1, ..lock })?;
    GRANTS.put(txn, (namespace, name, slot), &Grant { lease, token })?;
    HELD.put(txn, (lease, name), &slot)?;
    Ok(Reply::Granted { token, slot })
}

/// Whether a lock has a free slot that a lease waits for.
pub(crate) fn has_freed(view: View<'_>) -> Result<bool, Fault> {
    Ok(QUEUES.first_freed(view)?.is_some())
}

/// Grants one slot of the first such lock.
pub(crate) fn serve_freed(txn: &mut Txn<'_>) -> Result<usize, Fault> {
    let Some((namespace, name)) = QUEUES.first_freed(txn.view())? else { return Ok(0) };
    serve(txn, &namespace, &name).map(|()| 1)
}

/// Gives a free slot to the first live lease in the queue.
fn serve(txn: &mut Txn<'_>, namespace: &str, name: &String) -> Result<(), Fault> {
    let is_free = |lock: &Lock| lock.held < lock.slots.count();
    // One grant only: the next one needs another step, for another token.
    if let Some(lock) = LOCKS.get(txn.view(), (namespace, name))?.filter(is_free)
        && let Some(lease) = QUEUES.take_first(txn, namespace, name)?
    {
        grant(txn, (namespace, name), lock, lease)?;
    }
    QUEUES.note_served(txn, namespace, name);
    settle(txn, namespace, name)
}

/// Notes what a change of holders leaves: a free slot that others wait for, or a lock that is over.
fn settle(txn: &mut Txn<'_>, namespace: &str, name: &String) -> Result<(), Fault> {
    let Some(lock) = LOCKS.get(txn.view(), (namespace, name))? else { return Ok(()) };
    if lock.held < lock.slots.count() {
        QUEUES.note_freed(txn, namespace, name)?;
    }
    if lock.held == 0 && !QUEUES.is_freed(txn.view(), namespace, name) {
        LOCKS.delete(txn, (namespace, name));
    }
    Ok(())
}

fn release(txn: &mut Txn<'_>, namespace: &str, name: &String, token: u64) -> Result<bool, Fault> {
    let mut held = None;
    for row in GRANTS.scan(txn.view(), (namespace, name)) {
        let ((_, _, slot), grant) = row?;
        let is_it = grant.token == token;
        #[cfg(feature = "plant")]
        let is_it = is_it || plant::is(Plant::ReleaseUnchecked);
        if is_it {
            held = Some((slot, grant.lease));
            break;
        }
    }
    match held {
        Some(held) => free(txn, namespace, name, held).map(|()| true),
        None => Ok(false),
    }
}

fn free(
    txn: &mut Txn<'_>,
    namespace: &str,
    name: &String,
    (slot, lease): (u64, u64),
) -> Result<(), Fault> {
    let lock = LOCKS.get(txn.view(), (namespace, name))?;
    let Some((lock, held)) = lock.and_then(|lock| Some((lock.clone(), lock.held.checked_sub(1)?)))
    else {
        return Err(Fault::Contradiction { what: "no lock for the grant to lease", id: lease });
    };
    GRANTS.delete(txn, (namespace, name, slot));
    HELD.delete(txn, (lease, name));
    LOCKS.put(txn, (namespace, name), &Lock { held, ..lock })?;
    settle(txn, namespace, name)
}

/// Takes all locks from a lease that ends, and takes it out of all lines.
pub(crate) fn free_all(txn: &mut Txn<'_>, namespace: &str, lease: u64) -> Result<(), Fault> {
    for name in QUEUES.leave_all(txn, namespace, lease)? {
        settle(txn, namespace, &name)?;
    }
    let held: Vec<(String, u64)> = HELD
        .scan(txn.view(), lease)
        .map(|row| row.map(|((_, name), slot)| (name, slot)))
        .collect::<Result<_, _>>()?;
    held.iter().try_for_each(|(name, slot)| free(txn, namespace, name, (*slot, lease)))
}

fn granted(view: View<'_>, namespace: &str, name: &String, slot: u64) -> Result<Grant, Fault> {
    let missing = Fault::Contradiction { what: "no grant for the lock's slot", id: slot };
    GRANTS.get(view, (namespace, name, slot))?.ok_or(missing)
}

/// Refuses a writer whose grant holds the lock no more.
pub(crate) fn check(view: View<'_>, namespace: &str, name: &str, token: u64) -> Result<(), Stop> {
    #[cfg(feature = "plant")]
    if plant::is(Plant::LockNotChecked) {
        return Ok(());
    }
    for row in GRANTS.scan(view, (namespace, name)) {
        let (_, grant) = row?;
        if grant.token == token && !leases::named(view, grant.lease)?.has_lapsed(view.clock_ms) {
            return Ok(());
        }
    }
    Err(Refusal::LockLost { lock: name.to_owned(), token }.into())
}

/// A lock as it is read.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Held {
    /// Its name.
    pub name: String,
    /// How many may hold it.
    pub slots: Slots,
    /// Who holds it, in order of the slots; none whose lease has lapsed.
    pub holders: Vec<Holder>,
    /// The leases that wait for a slot, in the order in which they will get one.
    pub waiting: Vec<u64>,
}

/// Who holds a slot.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Holder {
    /// The slot.
    pub slot: u64,
    /// The lease that holds it.
    pub lease: u64,
    /// The revision that granted it.
    pub token: u64,
    /// How long the lease has to run by the cluster clock.
    pub remaining_ms: u64,
}

/// One lock; None if nobody holds it or waits for it.
pub fn get(state: &State, namespace: &str, name: &str) -> Result<Option<Held>, Fault> {
    let lock = LOCKS.get(state.view(), (namespace, name))?;
    lock.map(|lock| read(state.view(), namespace, name, lock)).transpose()
}

/// The locks of a namespace behind a name (empty for the first page), in order of their names; at most [`PAGE_MAX`].
pub fn list(state: &State, namespace: &str, after: &str) -> Result<(Vec<Held>, bool), Fault> {
    let (view, mut locks) = (state.view(), Vec::new());
    for row in LOCKS.scan_after(view, namespace, (namespace, after)) {
        if locks.len() == PAGE_MAX {
            return Ok((locks, true));
        }
        let ((_, name), lock) = row?;
        locks.push(read(view, namespace, &name, lock)?);
    }
    Ok((locks, false))
}

/// How much of the locks is in use, in all namespaces. Leases that have just lapsed still count.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Counts {
    /// Locks that are held or waited for.
    pub locks: u64,
    /// Slots that are held.
    pub held: u64,
    /// Places in their queues.
    pub places: u64,
}

/// Counts the locks, their holders and their waiters.
pub fn counts(state: &State) -> Counts {
    let view = state.view();
    Counts { locks: LOCKS.rows(view), held: GRANTS.rows(view), places: QUEUES.places(view) }
}

fn read(view: View<'_>, namespace: &str, name: &str, lock: Lock) -> Result<Held, Fault> {
    let mut holders = Vec::new();
    for row in GRANTS.scan(view, (namespace, name)) {
        let ((_, _, slot), Grant { lease, token }) = row?;
        let remaining_ms = leases::named(view, lease)?.remaining_ms(view.clock_ms);
        if remaining_ms > 0 {
            holders.push(Holder { slot, lease, token, remaining_ms });
        }
    }
    let name = name.to_owned();
    let waiting = QUEUES.waiting(view, namespace, &name)?;
    Ok(Held { name, slots: lock.slots, holders, waiting })
}

/// What those who watch learn of a slot: who holds it from this revision on.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Event {
    /// The lock's namespace.
    pub namespace: String,
    /// The lock's name.
    pub name: String,
    /// The slot.
    pub slot: u64,
    /// The holder's lease and the token of the grant; None if the slot is free.
    pub holder: Option<(u64, u64)>,
}

impl Event {
    pub(crate) fn namespace(&self) -> &str {
        &self.namespace
    }
}

/// Whether a row is one that those who watch learn of.
pub(crate) fn is_event(key: &[u8]) -> bool {
    GRANTS.has(key)
}

/// The event of a changed row; None if it is none of this connector's.
pub(crate) fn event(key: &[u8], value: Option<&[u8]>) -> Option<Result<Event, Fault>> {
    GRANTS.row(key, value).map(|row| {
        let ((namespace, name, slot), grant) = row?;
        let holder = grant.map(|Grant { lease, token }| (lease, token));
        Ok(Event { namespace, name, slot, holder })
    })
}

/// Spells a row of a lock.
pub(crate) fn describe(key: &[u8], value: Option<&[u8]>) -> Described {
    LOCKS
        .describe(key, value)
        .or_else(|| GRANTS.describe(key, value))
        .or_else(|| HELD.describe(key, value))
        .or_else(|| QUEUES.describe(key, value))
}

/// Appends what does not hold of this file's invariants.
pub(crate) fn audit(view: View<'_>, revision: u64, broken: &mut Vec<String>) -> Result<(), Fault> {
    let (mut grants, mut locks) = (0, 0);
    for row in LOCKS.scan_all(view) {
        let ((namespace, name), lock) = row?;
        locks += 1;
        let mut held = 0;
        for row in GRANTS.scan(view, (namespace.as_str(), name.as_str())) {
            let ((_, _, slot), Grant { lease, token }) = row?;
            held += 1;
            if slot >= lock.slots.count()
                || token > revision
                || HELD.get(view, (lease, name.as_str()))? != Some(slot)
                || leases::named(view, lease)?.namespace != namespace
            {
                broken.push(format!("slot {slot} of lock {name} is held by {lease} under {token}"));
            }
        }
        grants += held;
        let is_waited_for = !QUEUES.waiting(view, &namespace, &name)?.is_empty();
        if held != lock.held || held > lock.slots.count() || (held == 0 && !is_waited_for) {
            broken.push(format!("lock {name} has {held} holders: {lock:?}"));
        }
    }
    if grants != GRANTS.rows(view) || grants != HELD.rows(view) {
        broken.push(format!("{grants} grants of {locks} locks have more rows"));
    }
    let is_free = |namespace: &str, name: &String| {
        let lock = LOCKS.get(view, (namespace, name))?;
        Ok(lock.map(|lock| lock.held < lock.slots.count()))
    };
    QUEUES.audit(view, is_free, broken)
}
