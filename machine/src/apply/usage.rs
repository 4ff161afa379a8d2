//! Assigns rows to namespaces and requests to reserves, so that the leader can admit writes by their purpose.
//!
//! # Invariants
//!
//! - After every entry, the usage equals that of a state built from the same rows. [`State::audit`] checks it.
//! - Keeping it up to date costs a few lookups for each changed row, whatever the size of the state.
//! - An unreadable row counts for no namespace. Applying a request that needs the row reports the fault.
//!
//! # What it leaves out
//!
//! Sessions, idempotency keys, credentials, the chunks of open uploads and all deadlines but those of values belong to
//! no namespace.

use std::collections::BTreeMap;

use crate::apply::connectors::Command;
use crate::apply::entry::Request;
use crate::apply::fences::Data;
use crate::base::Bytes;
use crate::base::encoding::DecodeKey;
use crate::base::fault::Fault;
use crate::base::map::Rows;
use crate::base::rows::{Change, Made, State};
use crate::base::table::View;
use crate::base::usage::{Amount, Body, Content, Purpose, Reserved, Usage, Usages};
use crate::connectors::objects::stored;
use crate::connectors::ownership::leases;
use crate::connectors::{commits, keyed, values};

/// The prefix of the rows that give each object its class.
const OBJECT: u8 = 0x20;
/// The prefix of stored objects: the only rows whose size does not follow from their length.
const STORED_OBJECT: u8 = 0x60;

impl State {
    /// Builds a state from all its rows, including the header row.
    ///
    /// Recomputes the digest. Returns a `Fault` if there is no header, if the digest differs from the header's digest,
    /// or if this build does not support the header's feature level.
    pub fn from_rows(rows: impl IntoIterator<Item = (Bytes, Bytes)>) -> Result<State, Fault> {
        let mut state = State::without_usage(rows)?;
        state.usage = state.measure();
        Ok(state)
    }

    /// What each namespace stores, in the order of their names. A namespace without data is left out.
    pub fn usage(&self) -> impl Iterator<Item = (&String, &Usage)> {
        self.usage.namespaces.iter()
    }

    /// What one namespace stores.
    pub fn usage_of(&self, namespace: &str) -> Usage {
        self.usage.namespaces.get(namespace).copied().unwrap_or_default()
    }

    /// How much of a purpose's reserve is in use.
    pub fn reserved(&self, purpose: Purpose, namespace: &str) -> Reserved {
        self.usage.reserved(purpose, namespace)
    }

    /// The purpose and the namespace of a request that may draw on a reserve.
    pub fn purpose<'a>(&self, request: &'a Request) -> Option<(Purpose, &'a str)> {
        if let Command::Locks(command) = &request.command {
            return Some((Purpose::Locks, command.namespace()));
        }
        if let Command::Keyed(command) = &request.command {
            return match &command.write {
                keyed::Write::Lock(lock) => Some((Purpose::Locks, lock.namespace.as_str())),
                keyed::Write::Commit(keyed) => self.purpose_of_commit(&keyed.commit),
                keyed::Write::Prefix(_) => None,
                keyed::Write::Value(value)
                | keyed::Write::Claimed { value, .. }
                | keyed::Write::Expiring { value, .. }
                | keyed::Write::Keeping { value, .. } => coordinates(&value.class_name)
                    .then_some((Purpose::Coordination, value.namespace.as_str())),
            };
        }
        let command = match request.command.data()? {
            Data::State(command) => command,
            Data::Commit(commit) => return self.purpose_of_commit(commit),
            Data::Stm(_) | Data::Removal(_) | Data::Import(_) | Data::Objects(_) => return None,
        };
        let is_coordination = match command {
            values::Command::GetObjectId { class_name, .. } => coordinates(class_name),
            values::Command::Set { namespace, object, .. }
            | values::Command::Create { namespace, object, .. }
            | values::Command::Edit { namespace, object, .. }
            | values::Command::Expiring { namespace, object, .. } => {
                object_coordinates(self.view(), namespace, *object)
            }
            values::Command::Delete { .. } | values::Command::DeletePrefix { .. } => false,
        };
        is_coordination.then_some((Purpose::Coordination, command.namespace()))
    }

    /// A commit draws on the reserve only if each of its puts would, so that no other value gets in beside one.
    fn purpose_of_commit<'a>(&self, commit: &'a commits::Command) -> Option<(Purpose, &'a str)> {
        let (namespace, mut objects) = (commit.namespace.as_str(), commit.put_objects().peekable());
        objects.peek()?;
        let is_coordination = objects.all(|object| match object {
            commits::Object::Named { class_name, .. } => coordinates(class_name),
            commits::Object::Id(id) => object_coordinates(self.view(), namespace, *id),
        });
        is_coordination.then_some((Purpose::Coordination, namespace))
    }

    /// Computes the usage from all rows.
    pub(crate) fn measure(&self) -> Usages {
        let (mut meter, mut usage) = (Meter::new(&self.rows), Usages::default());
        self.rows().for_each(|(key, value)| meter.count(key, value));
        meter.sums.into_iter().for_each(|(namespace, sum)| usage.add(namespace, &sum));
        meter.bodies.into_iter().for_each(|(namespace, body)| usage.add_body(namespace, body));
        usage
    }

    /// Updates the usage after an entry has made these changes.
    pub(crate) fn measure_changes(&mut self, made: &Made) {
        // Each row's value before the entry and after it.
        let mut changed = BTreeMap::new();
        for (Change { key, value, .. }, was) in made.with_previous() {
            if kind_of(key).is_some() {
                changed.entry(key).or_insert((was, value)).1 = value;
            }
        }
        let (mut old, mut new) = (Meter::new(&self.rows), Meter::new(&self.rows));
        for (key, (was, _)) in &changed {
            if let Some(was) = was
                && (key.first() == Some(&OBJECT) || leases::is_row(key))
            {
                old.owners.insert(Bytes::clone(key), Bytes::clone(was));
            }
        }
        for (key, (was, value)) in changed {
            let is_as_long = was.map(|it| it.len()) == value.as_ref().map(|it| it.len());
            if !is_as_long || key.first() == Some(&STORED_OBJECT) {
                was.into_iter().for_each(|was| old.count(key, was));
                value.iter().for_each(|value| new.count(key, value));
            }
        }
        let (added, removed, bodies) = (new.sums, old.sums, (new.bodies, old.bodies));
        bodies.0.into_iter().for_each(|(namespace, body)| self.usage.add_body(namespace, body));
        bodies
            .1
            .into_iter()
            .for_each(|(namespace, body)| self.usage.subtract_body(namespace, body));
        added.into_iter().for_each(|(namespace, sum)| self.usage.add(namespace, &sum));
        removed.into_iter().for_each(|(namespace, sum)| self.usage.subtract(namespace, &sum));
    }
}

/// Whether objects of a class hold what a site needs to fail over. Released clients use these names.
fn coordinates(class_name: &str) -> bool {
    matches!(class_name, "Patroni" | "once-per") || class_name.starts_with("holdfast.buildbot.")
}

fn object_coordinates(view: View<'_>, namespace: &str, object: i64) -> bool {
    matches!(values::class_of(view, namespace, object), Ok(Some(class)) if coordinates(class))
}

/// What the key of a row begins with.
#[derive(Clone, Copy)]
enum Start {
    Namespace,
    ObjectId,
    /// A deadline, and then as `ObjectId`.
    Deadline,
    ObjectName,
    Lease,
}

/// The content of a row, the start of its key, and how many items the row counts as. `docs/internals/formats.md` lists
/// the prefixes.
fn kind_of(key: &[u8]) -> Option<(Content, Start, u64)> {
    Some(match *key.first()? {
        OBJECT => (Content::Objects, Start::ObjectId, 1),
        0x21 => (Content::Objects, Start::ObjectName, 0),
        0x22 => (Content::Values, Start::ObjectId, 1),
        0x26 => (Content::Values, Start::Deadline, 0),
        0x30 => (Content::Masters, Start::Namespace, 1),
        0x31 => (Content::Masters, Start::Namespace, 0),
        0x40 => (Content::ChangeSources, Start::Namespace, 1),
        0x41..=0x43 | 0x46 | 0x48 => (Content::ChangeSources, Start::Namespace, 0),
        0x50 => (Content::Variables, Start::Namespace, 1),
        STORED_OBJECT => (Content::StoredObjects, Start::Namespace, 1),
        0x70 => (Content::Locks, Start::Namespace, 1),
        0x71 | 0x73 | 0x75..=0x77 => (Content::Locks, Start::Namespace, 0),
        0x90 => (Content::Objects, Start::Namespace, 0),
        0x32 | 0x72 | 0x74 | 0x78 => (Content::Locks, Start::Lease, 0),
        _ => return None,
    })
}

/// Adds up rows of one state by namespace.
struct Meter<'a> {
    rows: &'a Rows,
    /// Earlier rows of objects and leases, which take the place of those in `rows`.
    owners: Rows,
    sums: BTreeMap<String, Usage>,
    /// The bodies of the stored objects, with their namespaces. The sums leave them out.
    bodies: Vec<(String, Body)>,
    /// The id of the last object, and whether it coordinates. Its values usually follow each other.
    last: Option<(String, i64, bool)>,
}

impl<'a> Meter<'a> {
    fn new(rows: &'a Rows) -> Meter<'a> {
        Meter { rows, owners: Rows::new(), sums: BTreeMap::new(), bodies: Vec::new(), last: None }
    }

    /// Looks up the object or the lease that a row belongs to.
    fn owner<T>(&self, get: impl Fn(View<'_>) -> Result<Option<T>, Fault>) -> Option<T> {
        [&self.owners, self.rows]
            .into_iter()
            .find_map(|rows| get(View { rows, clock_ms: 0 }).ok()?)
    }

    fn count(&mut self, key: &[u8], value: &[u8]) {
        let Some((mut content, start, count)) = kind_of(key) else { return };
        let mut amount = Amount { count, bytes: (key.len() + value.len()) as u64 };
        if let Some(Ok((body, is_settled))) = stored::body(key, value) {
            amount.count = is_settled.into();
            self.bodies.extend(leading::<String>(key).map(|namespace| (namespace, body)));
        }
        let owner = match start {
            Start::Namespace => leading::<String>(key).map(|namespace| (namespace, false)),
            Start::ObjectId => leading(key).map(|(namespace, id)| self.of_object(namespace, id)),
            Start::Deadline => {
                leading::<(u64, _, _)>(key).map(|(_, namespace, id)| self.of_object(namespace, id))
            }
            Start::ObjectName => leading::<(String, String, String)>(key)
                .map(|(namespace, _, class_name)| (namespace, coordinates(&class_name))),
            Start::Lease => {
                let lease = leading(key).and_then(|id| self.owner(|view| leases::get(view, id)));
                if leases::is_row(key)
                    && lease.as_ref().is_some_and(|it| it.master != leases::NO_MASTER)
                {
                    content = Content::Masters;
                }
                lease.map(|lease| (lease.namespace, false))
            }
        };
        if let Some((namespace, coordinates)) = owner {
            self.sums.entry(namespace).or_default().add(content, amount, coordinates);
        }
    }

    /// The namespace of an object's rows, and whether the object coordinates.
    fn of_object(&mut self, namespace: String, object: i64) -> (String, bool) {
        if let Some((known, id, coordinates)) = &self.last
            && (known, *id) == (&namespace, object)
        {
            return (namespace, *coordinates);
        }
        let class =
            |view: View<'_>| Ok(values::class_of(view, &namespace, object)?.map(coordinates));
        let coordinates = self.owner(class).unwrap_or(false);
        self.last = Some((namespace.clone(), object, coordinates));
        (namespace, coordinates)
    }
}

/// Decodes the first parts of a key.
fn leading<K: DecodeKey>(key: &[u8]) -> Option<K> {
    K::decode_key(&mut key.get(1..)?).ok()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::apply::entry::Entry;
    use crate::apply::machine::Payload;
    use crate::base::header::LogPosition;
    use crate::base::level;
    use crate::locks::{Requester, Slots, Want};
    use crate::{fenced, fences};

    struct Site(State);

    impl Site {
        fn new() -> Site {
            let mut site = Site(State::new());
            (level::FIRST..level::KNOWN)
                .for_each(|from| site.apply(0, Request::raise(from + 1, 7)));
            site
        }

        fn apply(&mut self, clock_ms: u64, request: Request) {
            let index = self.0.header().applied.map_or(0, |at| at.index + 1);
            let entry = Entry { clock_ms, wall_ms: 1, requests: vec![request] };
            let applied = self.0.apply(LogPosition { term: 1, index }, Payload::Batch(&entry));
            assert!(applied.expect("no fault").responses[0].outcome.is_ok());
            assert_eq!(self.0.audit(), Ok(Vec::new()));
        }

        fn keyed(&self, write: keyed::Write) -> Request {
            let key = keyed::Key::Numbered { sender: 1, seq: self.0.header().revision + 1 };
            let command = Command::Keyed(keyed::Command { key, owner: None, write });
            Request { origin: None, command }
        }

        fn put(&self, namespace: &str, class_name: &str, name: &str, bytes: usize) -> Request {
            let [namespace, object, class_name, name] =
                [namespace, "object", class_name, name].map(str::to_owned);
            let (conditions, fence, deletes) = Default::default();
            let bytes = vec![7; bytes].into();
            self.keyed(keyed::Write::Value(keyed::Value {
                namespace,
                object,
                class_name,
                name,
                conditions,
                fence,
                deletes,
                bytes,
            }))
        }
    }

    // guarantee: bounded-resources
    #[test]
    fn values_coordinate_by_the_class_of_their_object() {
        let mut site = Site::new();
        for (object, (class_name, is_reserved)) in (1..).zip([
            ("Patroni", true),
            ("once-per", true),
            ("holdfast.buildbot.Messages", true),
            ("holdfast.buildbot", false),
            ("cli", false),
        ]) {
            let (put, before) = (
                site.put("a", class_name, "key", 100),
                site.0.reserved(Purpose::Coordination, "a"),
            );
            let expected = is_reserved.then_some((Purpose::Coordination, "a"));
            assert_eq!(site.0.purpose(&put), expected, "{class_name}");
            site.apply(0, put);
            let grown = site.0.reserved(Purpose::Coordination, "a").own - before.own;
            assert_eq!((grown > 100, grown > 0), (is_reserved, is_reserved), "{class_name}");

            let (namespace, name) = ("a".to_owned(), "key".to_owned());
            let edit = crate::Edit::Add(1);
            let write = values::Command::Edit { namespace, object, name, edit, fence: None };
            let fenced = fenced::Write::State(write.clone());
            let fenced = fenced::Command { lock: "lock".to_owned(), token: 1, write: fenced };
            let listed =
                fences::Command { fences: vec![], write: fences::Write::State(write.clone()) };
            for command in [Command::State(write), Command::Fenced(fenced), Command::Fences(listed)]
            {
                let request = Request { origin: None, command };
                assert_eq!(site.0.purpose(&request), expected, "{class_name}");
            }
        }
    }

    // guarantee: bounded-resources
    #[test]
    fn a_namespace_beyond_its_share_takes_only_that_share_of_the_reserve() {
        let (mut site, purpose) = (Site::new(), Purpose::Coordination);
        for name in ["1", "2", "3", "4", "5"] {
            site.apply(0, site.put("large", "Patroni", name, 1 << 20));
        }
        site.apply(0, site.put("small", "Patroni", "key", 1));
        let (large, small) = (site.0.reserved(purpose, "large"), site.0.reserved(purpose, "small"));
        assert!(large.own > 5 << 20 && small.own < 200, "{large:?} {small:?}");
        assert_eq!(small.all, purpose.share_bytes() + small.own);
    }

    // guarantee: bounded-resources, lock-slots
    #[test]
    fn a_lock_counts_with_its_lease_until_that_ends() {
        let mut site = Site::new();
        let requester = Requester { host: "host".to_owned(), pid: 1, label: "x".repeat(200) };
        let want = Want::Slots(Slots::Count(1));
        let write = keyed::LockWrite::Take { want, ttl_ms: 1000, waits: false, requester };
        let (namespace, name) = ("a".to_owned(), "lock".to_owned());
        let take = site.keyed(keyed::Write::Lock(keyed::Lock { namespace, name, write }));
        assert_eq!(site.0.purpose(&take), Some((Purpose::Locks, "a")));
        let growth = site.0.growth(&take);
        site.apply(0, take);
        let Reserved { own, all } = site.0.reserved(Purpose::Locks, "a");
        assert!(own == all && (250..=growth).contains(&own), "{own} of {growth}");
        site.apply(1000, site.put("b", "cli", "key", 1));
        assert_eq!(site.0.reserved(Purpose::Locks, "a"), Reserved::default());
        assert!(site.0.usage().map(|(namespace, _)| namespace).eq(["b"]));
    }
}
