//! A reference model that predicts the state machine's answers, independent of how the machine stores its state.

mod commits;

use std::collections::{BTreeMap, BTreeSet};

use holdfast_machine::changesources::ChangeSource;
use holdfast_machine::values::Lifetime;
use holdfast_machine::{
    Applied, Bytes, Command, Edit, Entry, Refusal, Reply, Request, Response, State, changesources,
    creators, fenced, import, limits, masters, values,
};

use crate::replay::{level, lifetimes, locks, stored, variables};

pub(crate) const NAMESPACES: [&str; 2] = ["default", "other"];

/// A change source: its namespace and id.
type Source = (String, i64);
/// An item: its namespace, object and name.
pub(crate) type Item = (String, i64, String);

/// A value, with the session and revision of every write since the value was created.
struct Value {
    value: Bytes,
    writes: Vec<(u64, u64)>,
}

/// A caller that wants to create a value.
struct Caller {
    token: u64,
    ttl_ms: u64,
    deadline_ms: u64,
}

/// The expected state of a lease, given its holder's commands and the clock.
struct Lease {
    ttl_ms: u64,
    grace_ms: u64,
    renewal: u64,
    deadline_ms: u64,
}

#[derive(Default)]
pub(crate) struct Model {
    /// The first outcome of each write.
    outcomes: BTreeMap<(u64, u64), Response>,
    /// The highest token of each change source.
    tokens: BTreeMap<Source, u64>,
    /// The change source and token of each claim that was once held and has since ended.
    ended: BTreeSet<(Source, u64)>,
    /// The current claims, as seen after the last entry.
    claims: BTreeMap<Source, (i64, u64)>,
    /// The group of each change source that has a group.
    groups: BTreeMap<Source, String>,
    leases: BTreeMap<u64, Lease>,
    items: BTreeMap<Item, Value>,
    /// The callers that want to create each value, in arrival order. The first caller has the right to create.
    creators: BTreeMap<Item, Vec<Caller>>,
    ids: BTreeMap<String, i64>,
    stored: stored::Model,
    level: level::Model,
    lifetimes: lifetimes::Model,
    locks: locks::Model,
    variables: variables::Model,
    last_revision: u64,
}

impl Model {
    pub(crate) fn check(&mut self, entry: &Entry, applied: &Applied, state: &State) {
        self.end_creations(state.header().clock_ms);
        self.stored.expire(state.header().clock_ms);
        for item in self.lifetimes.advance(state.header().clock_ms) {
            self.items.remove(&item).expect("only values have deadlines");
        }
        for (request, response) in entry.requests.iter().zip(&applied.responses) {
            if self.is_first_outcome(request, response) {
                assert!(response.revision >= self.last_revision, "revisions never fall");
                self.last_revision = response.revision;
                self.check_outcome(request, response, state.header().clock_ms);
                self.check_lease(request, response, state.header().clock_ms);
                self.check_commit(request, response, state);
            }
            self.check_small(response);
            let bytes = request.encode().expect("requests are small").len();
            assert!(bytes <= request.encoded_len_hint(), "{request:?}");
        }
        assert!(state.header().revision >= self.last_revision);
        self.last_revision = state.header().revision;
        let now_ms = state.header().clock_ms;
        self.locks.check_state(state, |lease| self.leases[&lease].deadline_ms > now_ms);
        self.check_claims(state);
        self.check_deadlines(state);
        self.check_items(state);
        self.check_objects(state);
        self.lifetimes.check_events(applied);
        self.check_creators(state);
        self.stored.check_state(applied, state);
        self.variables.check_state(state);
    }

    /// Checks lease commands. A renewal restarts the ttl or the grace period. A command to shrink a lease must
    /// name the last renewal. It caps the lease's remaining time at the grace period, and never extends the lease.
    // guarantee: one-lease-per-master, lease-grace
    fn check_lease(&mut self, request: &Request, response: &Response, clock_ms: u64) {
        use masters::Command as Ask;
        if let Command::Locks(holdfast_machine::locks::Command::OpenLease {
            ttl_ms, grace_ms, ..
        }) = request.command
            && let Ok(Reply::Locks(holdfast_machine::locks::Reply::Lease { lease })) =
                response.outcome
        {
            let lease_ends = Lease { ttl_ms, grace_ms, renewal: 0, deadline_ms: clock_ms + ttl_ms };
            self.leases.insert(lease, lease_ends);
        }
        let Command::Masters(command) = &request.command else { return };
        let Ok(Reply::Masters(reply)) = &response.outcome else { return };
        match (command, reply) {
            (Ask::OpenLease { ttl_ms, grace_ms, .. }, masters::Reply::Lease { lease, .. }) => {
                let (ttl_ms, grace_ms, renewal) = (*ttl_ms, *grace_ms, 0);
                let deadline_ms = clock_ms + ttl_ms;
                self.leases.insert(*lease, Lease { ttl_ms, grace_ms, renewal, deadline_ms });
            }
            (Ask::KeepAlive { lease, .. }, masters::Reply::Renewed { ttl_ms, renewal }) => {
                let lease = self.leases.get_mut(lease).expect("it was opened");
                assert!(clock_ms < lease.deadline_ms, "a renewal revived a lease");
                assert_eq!((lease.ttl_ms, lease.renewal + 1), (*ttl_ms, *renewal));
                (lease.renewal, lease.deadline_ms) = (*renewal, clock_ms + ttl_ms);
            }
            (Ask::KeepWithinGrace { lease, .. }, masters::Reply::Renewed { ttl_ms, renewal }) => {
                let lease = self.leases.get_mut(lease).expect("it was opened");
                assert!(clock_ms < lease.deadline_ms && lease.grace_ms > 0);
                assert_eq!((lease.grace_ms, lease.renewal + 1), (*ttl_ms, *renewal));
                (lease.renewal, lease.deadline_ms) = (*renewal, clock_ms + ttl_ms);
            }
            (Ask::ShrinkLease { lease, renewal, .. }, masters::Reply::Shrunk { remaining_ms }) => {
                let lease = self.leases.get_mut(lease).expect("it was opened");
                assert!(clock_ms < lease.deadline_ms && lease.grace_ms > 0);
                assert_eq!(lease.renewal, *renewal, "shrunk by an old renewal");
                lease.deadline_ms = lease.deadline_ms.min(clock_ms + lease.grace_ms);
                assert_eq!(lease.deadline_ms - clock_ms, *remaining_ms);
            }
            _ => {}
        }
    }

    /// A lease's remaining time is consistent with its renewals, the clock and any broken connections.
    // guarantee: expiry-is-final
    fn check_deadlines(&self, state: &State) {
        for namespace in NAMESPACES {
            for master in masters::list(state, namespace).expect("no fault") {
                let Some(lease) = master.lease else { continue };
                let deadline_ms = state.header().clock_ms + master.remaining_ms;
                assert_eq!(deadline_ms, self.leases[&lease].deadline_ms, "{master:?}");
            }
        }
    }

    /// Returns whether this is the request's first execution. Asserts that a retry gets the original answer.
    // guarantee: exactly-once
    fn is_first_outcome(&mut self, request: &Request, response: &Response) -> bool {
        match (&request.origin, &response.outcome) {
            (None, _) => true,
            (
                Some(_),
                Err(
                    Refusal::StaleSeq { .. }
                    | Refusal::SessionExpired { .. }
                    | Refusal::TooManyUndecided { .. },
                ),
            ) => false,
            (Some(origin), _) => match self.outcomes.get(&(origin.session, origin.seq)) {
                Some(first) => {
                    assert_eq!(first, response, "a retry gets the first outcome: {request:?}");
                    false
                }
                None => {
                    self.outcomes.insert((origin.session, origin.seq), response.clone());
                    true
                }
            },
        }
    }

    fn check_small(&self, response: &Response) {
        let bytes = response.encode().expect("an outcome can be stored");
        assert!(bytes.len() <= limits::OUTCOME_BYTES_MAX);
        assert_eq!(Response::decode(&bytes).as_ref(), Ok(response));
    }

    fn check_outcome(&mut self, request: &Request, response: &Response, clock_ms: u64) {
        let reply = match &response.outcome {
            Ok(reply) => reply,
            Err(refusal) => {
                if let Command::Objects(command) = &request.command {
                    self.stored.check_refusal(command, refusal);
                }
                self.check_creation_lost(request, refusal);
                return self.variables.check_from_future(request, refusal, response.revision);
            }
        };
        match (&request.command, reply) {
            (Command::State(command), Reply::State(reply)) => {
                let session = request.origin.expect("writes have a session").session;
                self.check_state(command, reply, (session, response.revision));
            }
            (Command::ChangeSources(command), Reply::ChangeSources(reply)) => {
                self.check_grant(command, reply, response.revision);
            }
            (Command::Creators(command), Reply::Creators(reply)) => {
                self.check_creation(command, reply, response.revision, clock_ms);
            }
            (Command::Objects(command), Reply::Objects(reply)) => {
                self.stored.check(command, reply, (response.revision, clock_ms));
            }
            (Command::Import(command), Reply::Import(_)) => {
                let session = request.origin.expect("writes have a session").session;
                self.check_import(command, (session, response.revision));
            }
            (Command::Stm(command), Reply::Stm(reply)) => {
                self.variables.check(command, reply, response.revision);
            }
            (Command::Locks(command), Reply::Locks(reply)) => self.locks.learn(command, reply),
            (Command::Fenced(command), Reply::Fenced(reply)) => {
                self.locks.check_fenced(command);
                let session = request.origin.expect("writes have a session").session;
                match (&command.write, reply) {
                    (fenced::Write::State(command), fenced::Reply::State(reply)) => {
                        self.check_state(command, reply, (session, response.revision));
                    }
                    (fenced::Write::Stm(command), fenced::Reply::Stm(reply)) => {
                        self.variables.check(command, reply, response.revision);
                    }
                    (command, reply) => panic!("{command:?} answers {reply:?}"),
                }
            }
            (Command::Masters(masters::Command::FindId { namespace, name }), reply) => {
                let Reply::Masters(masters::Reply::Id(id)) = reply else { panic!("{reply:?}") };
                self.check_id(format!("master {namespace}/{name}"), *id);
            }
            (Command::Session(_), Reply::Session(reply)) => {
                self.level.check_session(reply, response.revision);
            }
            (Command::Masters(_), Reply::Masters(_)) | (Command::Commit(_), Reply::Commit(_)) => {}
            (Command::Level(command), Reply::Level(reply)) => self.level.check(command, reply),
            (command, reply) => panic!("{command:?} answers {reply:?}"),
        }
    }

    /// Every imported row exists under its own id.
    // guarantee: lossless-export
    fn check_import(&mut self, command: &import::Command, write: (u64, u64)) {
        let namespace = &command.namespace;
        for row in &command.rows {
            match row {
                import::Row::Master { id, name, .. } => {
                    self.check_id(format!("master {namespace}/{name}"), *id);
                }
                import::Row::ChangeSource { id, name, group } => {
                    self.check_id(format!("source {namespace}/{name}"), *id);
                    let source = (namespace.clone(), *id);
                    let present = self.groups.get(&source);
                    assert!(present.is_none() || present == group.as_ref(), "{source:?} moved");
                    self.groups.extend(group.clone().map(|group| (source, group)));
                }
                import::Row::Object { id, name, class_name } => {
                    self.check_id(format!("object {namespace}/{name}/{class_name}"), *id);
                }
                import::Row::Item { object, name, value }
                | import::Row::ExpiringItem { object, name, value, .. } => {
                    let item = (namespace.clone(), *object, name.clone());
                    let present = self.items.get(&item).map(|present| &present.value);
                    assert!(present.is_none_or(|present| present == value), "{item:?} overwritten");
                    let remaining_ms = row.remaining_ms().map(|ms| ms.max(1));
                    self.write(&item, value, Lifetime::Keep(remaining_ms), write);
                }
            }
        }
    }

    /// The same name always has the same id, and no two names in a namespace share an id.
    // guarantee: stable-ids
    fn check_id(&mut self, name: String, id: i64) {
        let kind = name.split('/').next().expect("a kind and a namespace").to_owned();
        for (other, other_id) in &self.ids {
            let is_same_kind = other.split('/').next() == Some(&kind);
            assert!(!is_same_kind || (*other == name) == (*other_id == id), "{name} {id}, {other}");
        }
        assert!(id > 0);
        self.ids.insert(name, id);
    }

    /// A write's reply matches both the actual and the expected effect of the write.
    // guarantee: first-writer-wins, create-once
    fn check_state(&mut self, command: &values::Command, reply: &values::Reply, write: (u64, u64)) {
        use values::{Command, Reply};
        let (command, lifetime) = &lifetimes::apart(command);
        match (command, reply) {
            (Command::GetObjectId { namespace, name, class_name }, Reply::ObjectId(id)) => {
                self.check_id(format!("object {namespace}/{name}/{class_name}"), *id);
            }
            (
                Command::Set {
                    namespace, object, name, value, if_revision, noted_revision, ..
                },
                Reply::Written { written, found, value: stands, mod_revision },
            ) => {
                let item = (namespace.clone(), *object, name.clone());
                let renews = matches!(lifetime, Lifetime::Replace(Some(_)))
                    && self.items.get(&item).is_some_and(|present| present.value == *value);
                let noted_revision = noted_revision.filter(|_| !renews);
                let lost = self.loses(&item, write.0, *if_revision, noted_revision);
                assert_eq!(*written, !lost, "{command:?}");
                if *written {
                    assert!(stands.is_none());
                    self.write(&item, value, *lifetime, write);
                } else {
                    self.check_standing(&item, stands.as_ref());
                }
                assert_eq!(*found, self.items.contains_key(&item));
                assert_eq!(*mod_revision, self.mod_revision(&item));
            }
            (
                Command::Create { namespace, object, name, value, token, .. },
                Reply::Created { created, value: stands, mod_revision },
            ) => {
                let item = (namespace.clone(), *object, name.clone());
                assert_eq!(*created, !self.items.contains_key(&item), "{item:?}");
                if *created {
                    assert!(
                        token.is_none_or(|token| self.creator(&item) == Some(token)),
                        "a creator without the right"
                    );
                    self.write(&item, value, *lifetime, write);
                } else {
                    self.check_standing(&item, stands.as_ref());
                }
                assert_eq!(*mod_revision, self.mod_revision(&item));
            }
            (Command::Delete { namespace, object, name, .. }, Reply::Deleted(deleted)) => {
                assert_eq!(*deleted, self.delete(&(namespace.clone(), *object, name.clone())));
            }
            (Command::DeletePrefix { namespace, object, step }, Reply::PrefixDeleted(found)) => {
                self.check_prefix((namespace, *object), step, found, write.1)
            }
            (
                Command::Edit { namespace, object, name, edit, .. },
                Reply::Edited { mod_revision, length, sum: found },
            ) => {
                let item = (namespace.clone(), *object, name.clone());
                let value = self.edited(&item, edit, *found);
                assert_eq!(*length, value.len() as u64);
                self.write(&item, &value.into(), *lifetime, write);
                assert_eq!(*mod_revision, self.mod_revision(&item));
            }
            (command, reply) => panic!("{command:?} answers {reply:?}"),
        }
    }

    /// Returns the value that `item` should have after `edit`. For an addition, also checks the `sum` in the reply.
    fn edited(&self, item: &Item, edit: &Edit, sum: Option<i64>) -> Vec<u8> {
        let present = self.items.get(item).map(|present| present.value.to_vec());
        match edit {
            Edit::Add(added) => {
                let present = String::from_utf8(present.unwrap_or_else(|| b"0".to_vec()));
                let number: i64 = present.expect("a number").parse().expect("a number");
                assert_eq!(sum, Some(number + added));
                (number + added).to_string().into_bytes()
            }
            Edit::Append(bytes) => [&present.unwrap_or_default(), &bytes[..]].concat(),
        }
    }

    /// Whether a `Set` must be skipped. If `expected` is given: whether the item's revision differs from it. Otherwise:
    /// whether another session wrote the item after `noted`, the revision at which the leader admitted the `Set`.
    fn loses(&self, item: &Item, session: u64, expected: Option<u64>, noted: Option<u64>) -> bool {
        let writes = self.items.get(item).map_or(&[][..], |value| &value.writes);
        match (expected, noted) {
            (Some(expected), _) => self.mod_revision(item) != expected,
            (None, Some(noted)) => {
                writes.iter().any(|(writer, revision)| *writer != session && *revision > noted)
            }
            (None, None) => false,
        }
    }

    fn mod_revision(&self, item: &Item) -> u64 {
        self.items.get(item).and_then(|value| value.writes.last()).map_or(0, |write| write.1)
    }

    /// Returns whether there was a value.
    fn delete(&mut self, item: &Item) -> bool {
        self.lifetimes.delete(item);
        self.items.remove(item).is_some()
    }

    /// Records a write. If the item already has this value, only its lifetime changes.
    fn write(&mut self, item: &Item, value: &Bytes, lifetime: Lifetime, write: (u64, u64)) {
        self.lifetimes.write(item, lifetime, self.items.contains_key(item));
        let new = || Value { value: value.clone(), writes: vec![] };
        let present = self.items.entry(item.clone()).or_insert_with(new);
        if present.writes.is_empty() || present.value != *value {
            present.value = value.clone();
            present.writes.push(write);
            self.lifetimes.note_change(write.1);
        }
        self.creators.remove(item);
    }

    /// Removes expired callers from the creation queues. The first remaining caller gets the right to create.
    // guarantee: compute-once
    fn end_creations(&mut self, clock_ms: u64) {
        for callers in self.creators.values_mut() {
            let before = callers.first().map(|first| first.token);
            callers.retain(|caller| caller.deadline_ms > clock_ms);
            Model::pass_on(before, callers, clock_ms);
        }
    }

    fn pass_on(before: Option<u64>, callers: &mut [Caller], clock_ms: u64) {
        if let Some(first) = callers.first_mut().filter(|first| Some(first.token) != before) {
            first.deadline_ms = clock_ms + first.ttl_ms;
        }
    }

    fn creator(&self, item: &Item) -> Option<u64> {
        self.creators.get(item)?.first().map(|first| first.token)
    }

    /// The first caller may create the value. Later callers either wait or receive the value.
    // guarantee: compute-once
    fn check_creation(
        &mut self,
        command: &creators::Command,
        reply: &creators::Reply,
        revision: u64,
        clock_ms: u64,
    ) {
        let (creators::Command::Ask { namespace, object, name, .. }
        | creators::Command::Keep { namespace, object, name, .. }
        | creators::Command::Abandon { namespace, object, name, .. }) = command;
        let item = (namespace.clone(), *object, name.clone());
        if let creators::Reply::Exists { mod_revision, value } = reply {
            assert_eq!(*mod_revision, self.mod_revision(&item));
            return self.check_standing(&item, value.as_ref());
        }
        let is_abandoned = matches!(command, creators::Command::Abandon { .. });
        assert!(is_abandoned || !self.items.contains_key(&item), "{command:?} answers {reply:?}");
        let callers = self.creators.entry(item).or_default();
        let place = |token: u64| callers.iter().position(|caller| caller.token == token);
        match (command, reply) {
            (creators::Command::Ask { ttl_ms, .. }, creators::Reply::Creating { token, .. }) => {
                assert!(callers.is_empty() && *token == revision, "{token} is not alone");
                let (ttl_ms, deadline_ms) = (*ttl_ms, clock_ms + ttl_ms);
                callers.push(Caller { token: *token, ttl_ms, deadline_ms });
            }
            (
                creators::Command::Ask { ttl_ms, wait_ms, .. },
                creators::Reply::Waiting { token, ahead },
            ) => {
                assert_eq!((*token, *ahead), (revision, callers.len() as u64));
                let (ttl_ms, deadline_ms) = (*ttl_ms, clock_ms + wait_ms);
                callers.push(Caller { token: *token, ttl_ms, deadline_ms });
            }
            (creators::Command::Keep { token, .. }, creators::Reply::Creating { .. }) => {
                assert_eq!(place(*token), Some(0));
                callers[0].deadline_ms = clock_ms + callers[0].ttl_ms;
            }
            (creators::Command::Keep { token, .. }, creators::Reply::Waiting { ahead, .. }) => {
                assert!(*ahead > 0 && place(*token).map(|place| place as u64) == Some(*ahead));
            }
            (creators::Command::Abandon { token, .. }, creators::Reply::Abandoned(did)) => {
                let before = callers.first().map(|first| first.token);
                assert_eq!(place(*token).is_some(), *did, "{command:?}");
                callers.retain(|caller| caller.token != *token);
                Model::pass_on(before, callers, clock_ms);
            }
            (command, reply) => panic!("{command:?} answers {reply:?}"),
        }
    }

    /// Checks that `CreationLost` is only returned to a caller that has no right to create the value.
    // guarantee: compute-once
    fn check_creation_lost(&self, request: &Request, refusal: &Refusal) {
        let Refusal::CreationLost { token } = refusal else { return };
        let (may_wait, item) = if let Command::State(
            values::Command::Create { namespace, object, name, .. }
            | values::Command::Expiring { namespace, object, name, .. },
        ) = &request.command
        {
            (true, (namespace.clone(), *object, name.clone()))
        } else if let Command::Creators(creators::Command::Keep {
            namespace, object, name, ..
        }) = &request.command
        {
            (false, (namespace.clone(), *object, name.clone()))
        } else {
            panic!("{request:?} is refused: {refusal}")
        };
        assert!(!self.items.contains_key(&item), "there is a value");
        assert_ne!(self.creator(&item), Some(*token), "{refusal}");
        let callers = self.creators.get(&item).map_or(&[][..], Vec::as_slice);
        let waits = callers.iter().any(|caller| caller.token == *token);
        assert!(may_wait || !waits, "{refusal}");
    }

    /// Checks that the state and the model have the same queues of callers that want to create a value.
    // guarantee: compute-once
    fn check_creators(&mut self, state: &State) {
        self.creators.retain(|_, callers| !callers.is_empty());
        for ((namespace, object, name), callers) in &self.creators {
            let found = creators::callers(state, namespace, *object, name).expect("no fault");
            let tokens: Vec<u64> = callers.iter().map(|caller| caller.token).collect();
            assert_eq!(found, tokens, "{namespace}/{object}/{name}");
        }
    }

    fn check_standing(&self, item: &Item, stands: Option<&Bytes>) {
        let value = self.items.get(item).map(|value| &value.value);
        let small = value.filter(|value| value.len() <= limits::REPLY_VALUE_BYTES_MAX);
        assert_eq!(small, stands);
    }

    /// Each grant's token is above all earlier tokens, and a repeated claim gets the current token.
    // guarantee: rising-fencing-tokens
    fn check_grant(
        &mut self,
        command: &changesources::Command,
        reply: &changesources::Reply,
        revision: u64,
    ) {
        let (namespace, changesource) = match command {
            changesources::Command::FindId { namespace, name } => {
                let changesources::Reply::Id(id) = reply else { panic!("{reply:?}") };
                return self.check_id(format!("source {namespace}/{name}"), *id);
            }
            changesources::Command::SetMaster { namespace, changesource, .. }
            | changesources::Command::Claim { namespace, changesource, .. }
            | changesources::Command::Release { namespace, changesource, .. }
            | changesources::Command::Await { namespace, changesource, .. }
            | changesources::Command::StopAwaiting { namespace, changesource, .. } => {
                (namespace.clone(), *changesource)
            }
            changesources::Command::SetGroup { namespace, changesource, group } => {
                let changesources::Reply::GroupSet(changed) = reply else { panic!("{reply:?}") };
                let source = (namespace.clone(), *changesource);
                let before = match group {
                    Some(group) => self.groups.insert(source, group.clone()),
                    None => self.groups.remove(&source),
                };
                return assert_eq!(*changed, before != *group, "{command:?}");
            }
        };
        if let changesources::Reply::Granted { token } = reply {
            let source = (namespace, changesource);
            let highest = self.tokens.entry(source.clone()).or_default();
            // A reply can repeat an earlier grant: the lease may have claimed the source before, or got it while
            // waiting.
            let is_repeatable = matches!(
                command,
                changesources::Command::Claim { .. } | changesources::Command::Await { .. }
            );
            assert!(*token == revision || is_repeatable && *token < revision, "token {token}");
            assert!(*token >= *highest, "{token} behind {highest}");
            assert!(!self.ended.contains(&(source, *token)), "token {token} is back");
            *highest = *token;
        }
    }

    /// No read shows a change source with two owners, or with an owner whose lease has lapsed.
    // guarantee: one-owner
    fn check_claims(&mut self, state: &State) {
        let clock_ms = state.header().clock_ms;
        let is_due = state.next_deadline_ms().is_some_and(|due_ms| due_ms <= clock_ms);
        let mut claims = BTreeMap::new();
        for namespace in NAMESPACES {
            let sources = changesources::list(state, namespace, None, None).expect("no fault");
            let mut owned: BTreeMap<i64, u32> = BTreeMap::new();
            for changesource in &sources {
                let Some(claimant) = &changesource.claimant else {
                    // A free change source may have waiters only while the state machine still has overdue work,
                    // such as grants.
                    // guarantee: fair-claim-queue
                    let waiting = changesources::waiting(state, namespace, changesource.id);
                    let waiting = waiting.expect("no fault");
                    assert!(waiting.is_empty() || is_due, "{waiting:?} wait for {changesource:?}");
                    continue;
                };
                let source = (namespace.to_owned(), changesource.id);
                *owned.entry(claimant.master).or_default() += 1;
                // The change source may have been granted to a waiter. Such a grant produces no reply.
                let highest = self.tokens.entry(source.clone()).or_default();
                assert!(claimant.token >= *highest, "{claimant:?} behind {highest}");
                assert!(claimant.token <= state.header().revision, "{claimant:?}");
                *highest = claimant.token;
                let master = masters::get(state, namespace, claimant.master);
                let master = master.expect("no fault").expect("an owner");
                assert_eq!(master.lease, claimant.lease);
                assert_eq!(claimant.lease.is_some(), claimant.remaining_ms > 0);
                claims.insert(source, (claimant.master, claimant.token));
            }
            self.check_groups(state, namespace, &sources);
            for master in masters::list(state, namespace).expect("no fault") {
                assert_eq!(owned.get(&master.id).copied().unwrap_or(0), master.claims);
                assert!(master.lease.is_none() || (master.active && master.remaining_ms > 0));
            }
        }
        for (source, (master, token)) in &self.claims {
            match claims.get(source) {
                Some(now) if now.1 == *token => assert_eq!(now.0, *master, "a token moved"),
                Some(_) | None => {
                    self.ended.insert((source.clone(), *token));
                }
            }
        }
        let came_back = |(source, (_, token)): (&Source, &(i64, u64))| {
            self.ended.contains(&(source.clone(), *token))
        };
        assert!(!claims.iter().any(came_back), "a token came back");
        self.claims = claims;
    }

    /// All change sources of a group agree on the owner, the token and the queue.
    // guarantee: groups-move-together
    fn check_groups(&self, state: &State, namespace: &str, sources: &[ChangeSource]) {
        let mut grants = BTreeMap::new();
        for ChangeSource { id, claimant, group, .. } in sources {
            assert_eq!(self.groups.get(&(namespace.to_owned(), *id)), group.as_ref());
            let Some(group) = group else { continue };
            let grant = claimant.as_ref().map(|claimant| (claimant.master, claimant.token));
            let waiting = changesources::waiting(state, namespace, *id).expect("no fault");
            let of_this = (grant, waiting);
            let of_group = grants.entry(group).or_insert_with(|| of_this.clone());
            assert_eq!(*of_group, of_this, "{id} of {group} is apart from the others");
        }
    }

    /// Reads return what was written.
    // guarantee: opaque-values
    fn check_items(&self, state: &State) {
        let mut items = BTreeMap::new();
        for namespace in NAMESPACES {
            for object in values::list_objects(state, namespace, 0, 0).expect("no fault").items {
                let page = values::list(state, namespace, object.id, "", 0).expect("no fault");
                for item in page.expect("an object").items {
                    let key = (namespace.to_owned(), object.id, item.name);
                    assert_eq!(item.remaining_ms, self.lifetimes.remaining_ms(&key), "{key:?}");
                    items.insert(key, item.value.into());
                }
            }
        }
        let written = self.items.iter().map(|(item, value)| (item.clone(), value.value.clone()));
        assert!(items.into_iter().eq(written), "what is read is not what was written");
    }
}
