//! Buildbot's change sources. Each is owned by at most one master, and each new owner gets a new fencing token.
//!
//! # Model
//!
//! A change source has a name, an id and an optional claim. A claim consists of the owning master and a fencing token.
//! There are two ways to claim a change source. [`Command::SetMaster`] behaves as Buildbot does: it returns *already
//! claimed* if there is any owner, and any caller may unset the owner. [`Command::Claim`] and [`Command::Release`] are
//! for lease holders: a repeated claim returns the same token, and a release needs the right token. [`Command::Await`]
//! is a claim that waits in a queue; see `queues.rs`. If a change source is in a group, these commands apply to the
//! group as a whole; see `groups.rs`.
//!
//! # Invariants
//!
//! - A change source has at most one owner, and the owner is never a master whose lease has lapsed.
//! - A token is the revision at which the claim was granted, so tokens increase with every grant and are never reused.
//! - When a master's lease ends or the master is set inactive, all the master's claims end in the same step.
//! - A freed change source is granted to its waiters before any other master can claim it.

use serde::{Deserialize, Serialize};

use crate::base::describe::{self, Clash};
use crate::base::fault::{Fault, Stop};
use crate::base::operation::{Context, Operation};
#[cfg(feature = "plant")]
use crate::base::plant::{self, Plant};
use crate::base::refusal::{Field, Refusal, check_id, check_name};
use crate::base::rows::State;
use crate::base::table::{self, Counter, Described, Table, Txn, View};
pub use crate::connectors::ownership::claims::Claimant;
use crate::connectors::ownership::claims::{
    self, Claim, Record, SOURCES, claimant, free, grant, known_head, known_record,
};
use crate::connectors::ownership::{groups, leases, masters, queues};

/// Ids of change sources by namespace and name.
pub(crate) const SOURCE_IDS: Table<(String, String), i64> = Table::new(0x41, "change source id");

/// Proof that a writer still owns a change source.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Fence {
    /// The change source.
    pub changesource: i64,
    /// The fencing token that the writer got when it claimed the change source.
    pub token: u64,
}

/// A command on change sources and their ownership.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[expect(missing_docs, reason = "fields are what their names say; the others are described")]
pub enum Command {
    /// Finds a change source, or creates it without an owner.
    FindId { namespace: String, name: String },
    /// Grants an unowned change source to a master. If `master` is `None`, removes the current owner.
    SetMaster { namespace: String, changesource: i64, master: Option<i64> },
    /// Grants an unowned change source to the master of a lease.
    Claim { namespace: String, changesource: i64, lease: u64 },
    /// Releases a change source, if `token` is the fencing token of its current claim.
    Release { namespace: String, changesource: i64, token: u64 },
    /// Grants a change source to a lease's master, once the source is unowned and the lease is first in the queue.
    Await { namespace: String, changesource: i64, lease: u64 },
    /// Removes the lease from the queue of leases that wait for the change source.
    StopAwaiting { namespace: String, changesource: i64, lease: u64 },
    /// Moves an unowned change source into an unowned group. If `group` is `None`, takes the source out of its group.
    SetGroup { namespace: String, changesource: i64, group: Option<String> },
}

/// The result of a change source command.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Reply {
    /// The change source's id.
    Id(i64),
    /// The master owns the change source.
    Granted {
        /// The fencing token: the revision at which the claim was granted.
        token: u64,
    },
    /// The change source is now unowned.
    Unset,
    /// The change source already has an owner. Nothing changed.
    AlreadyClaimed(Claimant),
    /// Whether the change source was released. False if it was not owned under the given token.
    Released(bool),
    /// The change source has an owner, and the lease is waiting in the queue.
    Waiting {
        /// How many leases are ahead in the queue.
        ahead: u64,
    },
    /// Whether the lease was removed from the queue. False if it was not waiting.
    Stopped(bool),
    /// Whether the change source's group has changed.
    GroupSet(bool),
}

impl Operation for Command {
    type Reply = Reply;

    fn validate(&self) -> Result<(), Refusal> {
        check_name(Field::Namespace, self.namespace())?;
        match self {
            Command::FindId { name, .. } => check_name(Field::Name, name),
            Command::SetMaster { changesource, master, .. } => {
                check_id(Field::ChangeSourceId, *changesource)?;
                master.map_or(Ok(()), |master| check_id(Field::MasterId, master))
            }
            Command::Claim { changesource, .. }
            | Command::Release { changesource, .. }
            | Command::Await { changesource, .. }
            | Command::StopAwaiting { changesource, .. } => {
                check_id(Field::ChangeSourceId, *changesource)
            }
            Command::SetGroup { changesource, group, .. } => {
                check_id(Field::ChangeSourceId, *changesource)?;
                group.as_deref().map_or(Ok(()), |group| check_name(Field::Group, group))
            }
        }
    }

    fn text_bytes(&self) -> usize {
        self.namespace().len()
            + match self {
                Command::FindId { name, .. } => name.len(),
                Command::SetGroup { group, .. } => group.as_ref().map_or(0, String::len),
                Command::SetMaster { .. }
                | Command::Claim { .. }
                | Command::Release { .. }
                | Command::Await { .. }
                | Command::StopAwaiting { .. } => 0,
            }
    }

    fn growth(&self, view: View<'_>) -> Result<u64, Fault> {
        Ok(match self {
            Command::FindId { namespace, name } => {
                match SOURCE_IDS.contains(view, (namespace.as_str(), name.as_str())) {
                    true => 0,
                    false => table::of_rows(2, 2 * self.text_bytes()),
                }
            }
            Command::SetGroup { namespace, changesource, group: Some(group) }
                if !groups::has_member(view, namespace, group, *changesource) =>
            {
                table::of_rows(1, 2 * self.text_bytes())
            }
            Command::SetMaster { .. }
            | Command::Claim { .. }
            | Command::Release { .. }
            | Command::Await { .. }
            | Command::StopAwaiting { .. }
            | Command::SetGroup { .. } => 0,
        })
    }

    fn known(&self, view: View<'_>, _: Context) -> Result<Option<Reply>, Stop> {
        match self {
            Command::FindId { namespace, name } => {
                let id = SOURCE_IDS.get(view, (namespace.as_str(), name.as_str()))?;
                Ok(id.map(Reply::Id))
            }
            Command::SetMaster { .. }
            | Command::Claim { .. }
            | Command::Release { .. }
            | Command::Await { .. }
            | Command::StopAwaiting { .. }
            | Command::SetGroup { .. } => Ok(None),
        }
    }

    fn lapsed_in_the_way(&self, view: View<'_>) -> Result<Option<u64>, Fault> {
        if masters::first_lapsed(view)?.is_none() {
            return Ok(None);
        }
        // The claiming lease need not be checked here, because a claim under a lapsed lease is refused.
        let next = match self {
            Command::SetMaster { namespace, master, .. } => {
                master.map(|master| (namespace.as_str(), master))
            }
            Command::FindId { .. }
            | Command::Claim { .. }
            | Command::Release { .. }
            | Command::Await { .. }
            | Command::StopAwaiting { .. }
            | Command::SetGroup { .. } => None,
        };
        let mut owners = Vec::new();
        for (namespace, head) in heads(view, self)? {
            let record = SOURCES.get(view, (namespace, head))?;
            owners.extend(record.and_then(|r| r.claim).map(|claim| (namespace, claim.master)));
        }
        for (namespace, master) in owners.into_iter().chain(next) {
            if let Some(lease) = masters::lapsed_lease(view, namespace, master)? {
                return Ok(Some(lease));
            }
        }
        Ok(None)
    }

    fn is_awaited(&self, view: View<'_>) -> Result<bool, Fault> {
        Ok(freed_in_the_way(view, self)?.is_some())
    }

    fn serve(&self, txn: &mut Txn<'_>) -> Result<(), Fault> {
        match freed_in_the_way(txn.view(), self)? {
            Some((namespace, head)) => serve(txn, namespace, head),
            None => Ok(()),
        }
    }

    fn apply(&self, txn: &mut Txn<'_>, _: Context) -> Result<Reply, Stop> {
        match self {
            Command::FindId { namespace, name } => {
                Ok(Reply::Id(find_or_create(txn, namespace, name)?))
            }
            Command::SetMaster { namespace, changesource, master } => {
                set_master(txn, namespace, *changesource, *master)
            }
            Command::Claim { namespace, changesource, lease } => {
                claim(txn, namespace, *changesource, *lease)
            }
            Command::Release { namespace, changesource, token } => {
                release(txn, namespace, *changesource, *token)
            }
            Command::Await { namespace, changesource, lease } => {
                wait(txn, namespace, *changesource, *lease)
            }
            Command::StopAwaiting { namespace, changesource, lease } => {
                let head = known_head(txn.view(), namespace, *changesource)?;
                Ok(Reply::Stopped(queues::SOURCES.leave(txn, namespace, &head, *lease)?))
            }
            Command::SetGroup { namespace, changesource, group } => {
                groups::set(txn, namespace, *changesource, group.as_deref()).map(Reply::GroupSet)
            }
        }
    }

    fn relies_on(&self, _: u64) -> Option<Vec<Vec<u8>>> {
        matches!(self, Command::FindId { .. }).then(Vec::new)
    }
}

impl Command {
    pub(crate) fn namespace(&self) -> &str {
        match self {
            Command::FindId { namespace, .. }
            | Command::SetMaster { namespace, .. }
            | Command::Claim { namespace, .. }
            | Command::Release { namespace, .. }
            | Command::Await { namespace, .. }
            | Command::StopAwaiting { namespace, .. }
            | Command::SetGroup { namespace, .. } => namespace,
        }
    }
}

/// The namespace and id of the change source that a command refers to, if any.
fn subject(command: &Command) -> Option<(&str, i64)> {
    match command {
        Command::FindId { .. } => None,
        Command::SetMaster { namespace, changesource, .. }
        | Command::Claim { namespace, changesource, .. }
        | Command::Release { namespace, changesource, .. }
        | Command::Await { namespace, changesource, .. }
        | Command::StopAwaiting { namespace, changesource, .. }
        | Command::SetGroup { namespace, changesource, .. } => Some((namespace, *changesource)),
    }
}

/// Returns the head of each group that a command would touch. A group's head is its member with the lowest id. The
/// groups are the change source's current group, and any group that the command moves the source into.
fn heads<'a>(view: View<'_>, command: &'a Command) -> Result<Vec<(&'a str, i64)>, Fault> {
    let Some((namespace, changesource)) = subject(command) else { return Ok(vec![]) };
    let Some(record) = SOURCES.get(view, (namespace, changesource))? else { return Ok(vec![]) };
    let mut heads = vec![groups::head(view, namespace, changesource, record.group.as_deref())?];
    if let Command::SetGroup { group: Some(group), .. } = command {
        heads.extend(groups::first_member(view, namespace, group)?);
    }
    Ok(heads.into_iter().map(|head| (namespace, head)).collect())
}

/// Among the groups that the command would touch, finds an unowned one with waiters. Returns its lowest member id.
fn freed_in_the_way<'a>(
    view: View<'_>,
    command: &'a Command,
) -> Result<Option<(&'a str, i64)>, Fault> {
    let mut heads = heads(view, command)?.into_iter();
    Ok(heads.find(|(namespace, head)| queues::SOURCES.is_freed(view, namespace, head)))
}

/// Refuses a writer that no longer holds its claim.
pub(crate) fn check_fence(view: View<'_>, namespace: &str, fence: Fence) -> Result<(), Stop> {
    let Fence { changesource, token } = fence;
    let record = known_record(view, namespace, changesource)?;
    #[cfg(feature = "plant")]
    if plant::is(Plant::FenceNotChecked) {
        return Ok(());
    }
    match claimant(view, namespace, &record)? {
        Some(holder) if holder.token == token => Ok(()),
        Some(_) | None => Err(Refusal::StaleFence { changesource, token }.into()),
    }
}

/// The id of the change source with this name.
pub(crate) fn id_of(view: View<'_>, namespace: &str, name: &str) -> Result<Option<i64>, Fault> {
    SOURCE_IDS.get(view, (namespace, name))
}

fn find_or_create(txn: &mut Txn<'_>, namespace: &str, name: &str) -> Result<i64, Fault> {
    if let Some(id) = SOURCE_IDS.get(txn.view(), (namespace, name))? {
        return Ok(id);
    }
    let id = Counter::ChangeSources.next_id(txn)?;
    SOURCE_IDS.put(txn, (namespace, name), &id)?;
    SOURCES.put(
        txn,
        (namespace, id),
        &Record { name: name.to_owned(), claim: None, group: None },
    )?;
    Ok(id)
}

/// Imports a change source without an owner. Returns false if it already exists.
pub(crate) fn import(
    txn: &mut Txn<'_>,
    namespace: &str,
    id: i64,
    name: &str,
    group: Option<&str>,
) -> Result<Result<bool, Clash>, Stop> {
    if let Some(found) = SOURCES.get(txn.view(), (namespace, id))? {
        let is_same = found.name == name && found.group.as_deref() == group;
        let clash = || Clash(describe::spell_source(id, &found.name, found.group.as_deref()));
        return Ok(if is_same { Ok(false) } else { Err(clash()) });
    }
    if let Some(other) = SOURCE_IDS.get(txn.view(), (namespace, name))? {
        return Ok(Err(Clash(describe::spell_named("change source", other, name))));
    }
    Counter::ChangeSources.raise(txn, id)?;
    SOURCE_IDS.put(txn, (namespace, name), &id)?;
    let record = Record { name: name.to_owned(), claim: None, group: None };
    SOURCES.put(txn, (namespace, id), &record)?;
    if let Some(group) = group {
        // An unowned group with waiters must first be granted to a waiter. Until then, it accepts no new member.
        if let Some(first) = groups::first_member(txn.view(), namespace, group)?
            && queues::SOURCES.is_freed(txn.view(), namespace, &first)
        {
            return Err(Refusal::ChangeSourceInUse { changesource: first }.into());
        }
        groups::set(txn, namespace, id, Some(group))?;
    }
    Ok(Ok(true))
}

/// The lease that owns a change source, or else the first that waits for it. The lease may have lapsed.
pub(crate) fn first_user(view: View<'_>, namespace: &str, id: i64) -> Result<Option<u64>, Fault> {
    let Some(record) = SOURCES.get(view, (namespace, id))? else { return Ok(None) };
    if let Some(Claim { master, .. }) = record.claim
        && let Some((lease, _)) = masters::lease_of(view, namespace, master)?
    {
        return Ok(Some(lease));
    }
    let head = groups::head(view, namespace, id, record.group.as_deref())?;
    Ok(queues::SOURCES.first(view, namespace, &head)?.map(|(_, lease)| lease))
}

/// Removes a change source that no lease owns or awaits.
pub(crate) fn remove(txn: &mut Txn<'_>, namespace: &str, id: i64) -> Result<(), Fault> {
    let record = claims::existing(txn.view(), namespace, id)?;
    SOURCE_IDS.delete(txn, (namespace, record.name.as_str()));
    #[cfg(feature = "plant")]
    if plant::is(Plant::NameKept) {
        SOURCE_IDS.put(txn, (namespace, record.name.as_str()), &id)?;
    }
    if let Some(group) = &record.group {
        groups::leave(txn, namespace, group, id);
    }
    claims::remove(txn, namespace, id, record.claim)
}

/// The lowest id of a namespace's change sources.
pub(crate) fn first(view: View<'_>, namespace: &str) -> Result<Option<i64>, Fault> {
    Ok(SOURCES.keys(view, namespace).next().transpose()?.map(|(_, id)| id))
}

fn set_master(
    txn: &mut Txn<'_>,
    namespace: &str,
    changesource: i64,
    master: Option<i64>,
) -> Result<Reply, Stop> {
    let record = known_record(txn.view(), namespace, changesource)?;
    let Some(master) = master else {
        free(txn, namespace, changesource, record)?;
        return Ok(Reply::Unset);
    };
    if let Some(holder) = claimant(txn.view(), namespace, &record)? {
        return Ok(Reply::AlreadyClaimed(holder));
    }
    grant(txn, namespace, changesource, record, master).map(|token| Reply::Granted { token })
}

fn claim(txn: &mut Txn<'_>, namespace: &str, changesource: i64, lease: u64) -> Result<Reply, Stop> {
    let master = leases::master(txn.view(), namespace, lease)?;
    let record = known_record(txn.view(), namespace, changesource)?;
    match claimant(txn.view(), namespace, &record)? {
        Some(holder) if holder.lease == Some(lease) => Ok(Reply::Granted { token: holder.token }),
        Some(holder) => Ok(Reply::AlreadyClaimed(holder)),
        None => {
            let token = grant(txn, namespace, changesource, record, master)?;
            Ok(Reply::Granted { token })
        }
    }
}

fn wait(txn: &mut Txn<'_>, namespace: &str, changesource: i64, lease: u64) -> Result<Reply, Stop> {
    let reply = claim(txn, namespace, changesource, lease)?;
    if let Reply::AlreadyClaimed(_) = reply {
        let head = known_head(txn.view(), namespace, changesource)?;
        let ahead = queues::SOURCES.join(txn, namespace, &head, lease, txn.revision)?;
        return Ok(Reply::Waiting { ahead });
    }
    Ok(reply)
}

/// Whether any free change source has a waiter.
pub(crate) fn has_freed(view: View<'_>) -> Result<bool, Fault> {
    Ok(queues::SOURCES.first_freed(view)?.is_some())
}

/// Finds the first unowned change source with a waiter, and grants it. Returns the size of that source's group.
pub(crate) fn serve_freed(txn: &mut Txn<'_>) -> Result<usize, Fault> {
    let Some((namespace, head)) = queues::SOURCES.first_freed(txn.view())? else { return Ok(0) };
    serve(txn, &namespace, head)?;
    claims::group_size(txn.view(), &namespace, head)
}

/// Grants a freed change source and its whole group to the first waiter whose master is below its claim limit.
fn serve(txn: &mut Txn<'_>, namespace: &str, head: i64) -> Result<(), Fault> {
    while let Some(lease) = queues::SOURCES.take_first(txn, namespace, &head)? {
        match claim(txn, namespace, head, lease) {
            Ok(_) => break,
            Err(Stop::Refused(_)) => {}
            Err(Stop::Fault(fault)) => return Err(fault),
        }
    }
    queues::SOURCES.note_served(txn, namespace, &head);
    Ok(())
}

fn release(
    txn: &mut Txn<'_>,
    namespace: &str,
    changesource: i64,
    token: u64,
) -> Result<Reply, Stop> {
    let record = known_record(txn.view(), namespace, changesource)?;
    let held = record.claim.is_some_and(|claim| claim.token == token);
    #[cfg(feature = "plant")]
    let held = held || (plant::is(Plant::ReleaseUnchecked) && record.claim.is_some());
    if held {
        free(txn, namespace, changesource, record)?;
    }
    Ok(Reply::Released(held))
}

/// A change source as returned by a read.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ChangeSource {
    /// The change source's id.
    pub id: i64,
    /// The change source's name.
    pub name: String,
    /// The owner. Never a master whose lease has lapsed.
    pub claimant: Option<Claimant>,
    /// The change source's group. All members of a group have the same owner and token.
    pub group: Option<String>,
}

/// Counts of change sources.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Counts {
    /// The total number of change sources.
    pub total: u64,
    /// The number of change sources that have an owner.
    pub owned: u64,
    /// The number of waiters in the queues of all change sources.
    pub places: u64,
}

/// Returns one change source.
pub fn get(
    state: &State,
    namespace: &str,
    changesource: i64,
) -> Result<Option<ChangeSource>, Fault> {
    let view = state.view();
    let Some(record) = SOURCES.get(view, (namespace, changesource))? else {
        return Ok(None);
    };
    let claimant = claimant(view, namespace, &record)?;
    let Record { name, group, .. } = record;
    Ok(Some(ChangeSource { id: changesource, name, claimant, group }))
}

/// The id of a change source, if it exists.
pub fn find(state: &State, namespace: &str, name: &str) -> Result<Option<i64>, Fault> {
    id_of(state.view(), namespace, name)
}

/// The change sources of a namespace, sorted by id.
///
/// `active` selects only owned (true) or unowned (false) sources. `master` selects only that master's sources.
pub fn list(
    state: &State,
    namespace: &str,
    active: Option<bool>,
    master: Option<i64>,
) -> Result<Vec<ChangeSource>, Fault> {
    let mut sources = Vec::new();
    for source in after(state, namespace, 0) {
        let source = source?;
        let owner = source.claimant.as_ref().map(|claimant| claimant.master);
        if active.is_none_or(|active| active == owner.is_some())
            && master.is_none_or(|master| owner == Some(master))
        {
            sources.push(source);
        }
    }
    Ok(sources)
}

/// The change sources of a namespace with an id above `id`, sorted by id. Reads only those that the caller takes.
pub fn after(
    state: &State,
    namespace: &str,
    id: i64,
) -> impl Iterator<Item = Result<ChangeSource, Fault>> {
    let view = state.view();
    SOURCES.scan_after(view, namespace, (namespace, id.max(0))).map(move |row| {
        let ((_, id), record) = row?;
        let claimant = claimant(view, namespace, &record)?;
        Ok(ChangeSource { id, name: record.name, claimant, group: record.group })
    })
}

/// The leases that wait for a change source or for its group, in queue order.
pub fn waiting(state: &State, namespace: &str, changesource: i64) -> Result<Vec<u64>, Fault> {
    let view = state.view();
    let Some(record) = SOURCES.get(view, (namespace, changesource))? else { return Ok(vec![]) };
    let head = groups::head(view, namespace, changesource, record.group.as_deref())?;
    queues::SOURCES.waiting(view, namespace, &head)
}

/// Whether a lease has a place in the queue of a change source or its group. Unlike [`waiting`], reads no other place.
pub fn has_place(
    state: &State,
    namespace: &str,
    source: &ChangeSource,
    lease: u64,
) -> Result<bool, Fault> {
    let head = groups::head(state.view(), namespace, source.id, source.group.as_deref())?;
    queues::SOURCES.has_place(state.view(), namespace, &head, lease)
}

/// The first `limit` namespaces that have change sources, in order.
pub fn namespaces(state: &State, limit: usize) -> Result<Vec<String>, Fault> {
    SOURCES.namespaces(state.view()).take(limit).collect()
}

/// How many change sources there are, in all namespaces.
pub fn counts(state: &State) -> Result<Counts, Fault> {
    let view = state.view();
    let owned = masters::claims_count(view)?;
    Ok(Counts { total: SOURCES.rows(view), owned, places: queues::SOURCES.places(view) })
}

/// The watch event for a change source. It reports who owns the source from this revision on.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Event {
    /// The change source's namespace.
    pub namespace: String,
    /// The change source's id.
    pub id: i64,
    /// The change source's name.
    pub name: String,
    /// The owning master's id and its fencing token; `None` if the change source has no owner.
    pub owner: Option<(i64, u64)>,
    /// The change source's group.
    pub group: Option<String>,
}

impl Event {
    pub(crate) fn namespace(&self) -> &str {
        &self.namespace
    }
}

/// Whether a change to this row is reported to watchers.
pub fn is_event(key: &[u8]) -> bool {
    SOURCES.has(key)
}

/// Decodes a changed row into a watch event; `None` if this connector reports no event for the row.
pub(crate) fn event(key: &[u8], value: Option<&[u8]>) -> Option<Result<Event, Fault>> {
    SOURCES.row(key, Some(value?)).map(|row| {
        let ((namespace, id), record) = row?;
        let what = "no row for change source";
        let Record { name, claim, group } =
            record.ok_or(Fault::Contradiction { what, id: id.cast_unsigned() })?;
        let owner = claim.map(|Claim { master, token }| (master, token));
        Ok(Event { namespace, id, name, owner, group })
    })
}

/// Describes a row of a change source or a claim.
pub(crate) fn describe(key: &[u8], value: Option<&[u8]>) -> Described {
    SOURCE_IDS
        .describe(key, value)
        .or_else(|| claims::describe(key, value))
        .or_else(|| queues::SOURCES.describe(key, value))
        .or_else(|| groups::describe(key, value))
}

/// Appends any violations of this file's invariants.
pub(crate) fn audit(view: View<'_>, revision: u64, broken: &mut Vec<String>) -> Result<(), Fault> {
    let (mut sources, mut claimed, mut grouped) = (0, 0, 0);
    for row in SOURCES.scan_all(view) {
        let ((namespace, id), record) = row?;
        sources += 1;
        claimed += usize::from(record.claim.is_some());
        grouped += usize::from(record.group.is_some());
        if SOURCE_IDS.get(view, (namespace.as_str(), record.name.as_str()))? != Some(id) {
            broken.push(format!("change source {id} is not found by its name"));
        }
        claims::audit_one(view, revision, (&namespace, id), &record, broken)?;
    }
    if sources != SOURCE_IDS.scan_all(view).count() || claimed != claims::indexed_count(view) {
        broken.push(format!("{sources} change sources and {claimed} claims have more rows"));
    }
    groups::audit(view, grouped, broken)?;
    // Returns whether a queue's change source is unowned. Only a group's head (its lowest id) has a queue, so this
    // returns `None` for any other member.
    let is_free_head = |namespace: &str, id: &i64| {
        let id = *id;
        let record = claims::existing(view, namespace, id)?;
        let head = groups::head(view, namespace, id, record.group.as_deref())?;
        Ok((head == id).then_some(record.claim.is_none()))
    };
    queues::SOURCES.audit(view, is_free_head, broken)
}
