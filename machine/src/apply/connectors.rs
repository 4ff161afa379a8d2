//! Lists the connectors (the state machine's features, such as locks), and generates the code that dispatches to them.
//!
//! A connector is a module with two types: a `Command` that implements [`Operation`], and a `Reply`. In the list below,
//! keywords after a connector's name declare what else its module provides:
//!
//! | words | items of the module |
//! |---|---|
//! | `keeps rows` | `describe` and `audit`, for [`inspect`](crate::inspect) |
//! | `serves queues` | `has_freed` and `serve_freed`, which grant freed resources to waiting leases |
//! | `reports Name` | `Event`, `is_event` and `event`, for watches |
//!
//! Invariant: a connector's number never changes, because logs and sessions store it.

use serde::{Deserialize, Serialize};

use crate::apply::fences::{self, Data};
use crate::apply::{import, sessions};
use crate::base::fault::{Fault, Stop};
use crate::base::operation::{Context, Operation};
use crate::base::refusal::Refusal;
use crate::base::rows::Change;
use crate::base::table::{Described, Txn, View};
use crate::base::{level, removing};
use crate::connectors::ownership::{changesources, locks, masters, moves};
use crate::connectors::values::{self, creators};
use crate::connectors::{backups, claimed, commits, fenced, keyed, objects, removal, stm, trust};

connectors! {
    /// Sessions.
    0 Session(sessions), keeps rows;
    /// Object state.
    1 State(values), keeps rows, reports State;
    /// Masters and leases.
    2 Masters(masters), keeps rows, reports Master;
    /// Change sources and claims.
    3 ChangeSources(changesources), keeps rows, serves queues, reports ChangeSource;
    /// The exclusive right to create a value that does not exist yet.
    4 Creators(creators), keeps rows;
    /// Imported rows.
    5 Import(import);
    /// Stored objects.
    6 Objects(objects), keeps rows, reports StoredObject;
    /// Variables.
    7 Stm(stm), keeps rows, reports Variable;
    /// The feature level.
    8 Level(level);
    /// Locks.
    9 Locks(locks), keeps rows, serves queues, reports Lock;
    /// Writes that take effect only while the caller still holds a given lock.
    10 Fenced(fenced);
    /// The time of the last backup.
    11 Backups(backups);
    /// The CA, credentials and invitations.
    12 Trust(trust), keeps rows;
    /// Sessionless writes, which can be deduplicated by an idempotency key.
    13 Keyed(keyed), keeps rows;
    /// The removal of objects, change sources, masters and namespaces.
    14 Removal(removal), keeps rows;
    /// Planned moves of change sources.
    15 Moves(moves), keeps rows, reports Move;
    /// Commits that take effect only while the caller still owns a given change source.
    16 Claimed(claimed);
    /// Writes that take effect only while all of the caller's grants hold.
    17 Fences(fences);
    /// Commits of several values.
    18 Commit(commits);
}

impl From<fences::Write> for Command {
    /// The write without fences.
    fn from(write: fences::Write) -> Command {
        match write {
            fences::Write::State(command) => Command::State(command),
            fences::Write::Stm(command) => Command::Stm(command),
            fences::Write::Removal(command) => Command::Removal(command),
            fences::Write::Import(command) => Command::Import(command),
            fences::Write::Objects(command) => Command::Objects(command),
            fences::Write::Commit(command) => Command::Commit(command),
        }
    }
}

impl Reply {
    /// The reply that the write would have got without its fences.
    #[must_use]
    pub fn unfenced(self) -> Reply {
        if let Reply::Fences(reply) = self {
            match reply {
                fences::Reply::State(reply) => Reply::State(reply),
                fences::Reply::Stm(reply) => Reply::Stm(reply),
                fences::Reply::Removal(reply) => Reply::Removal(reply),
                fences::Reply::Import(reply) => Reply::Import(reply),
                fences::Reply::Objects(reply) => Reply::Objects(reply),
                fences::Reply::Commit(reply) => Reply::Commit(reply),
            }
        } else if let Reply::Fenced(fenced::Reply::State(reply)) = self {
            Reply::State(reply)
        } else if let Reply::Fenced(fenced::Reply::Stm(reply)) | Reply::Claimed(reply) = self {
            Reply::Stm(reply)
        } else {
            self
        }
    }
}

impl Command {
    /// The write to a namespace's data that the command makes in a session, with or without fences.
    pub fn data(&self) -> Option<Data<'_>> {
        match self {
            Command::State(command)
            | Command::Fenced(fenced::Command { write: fenced::Write::State(command), .. }) => {
                Some(Data::State(command))
            }
            Command::Stm(commit)
            | Command::Fenced(fenced::Command { write: fenced::Write::Stm(commit), .. })
            | Command::Claimed(claimed::Command { commit, .. }) => Some(Data::Stm(commit)),
            Command::Removal(command) => Some(Data::Removal(command)),
            Command::Import(command) => Some(Data::Import(command)),
            Command::Objects(command) => Some(Data::Objects(command)),
            Command::Commit(command) => Some(Data::Commit(command)),
            Command::Fences(command) => Some(command.write.data()),
            Command::Session(_)
            | Command::Masters(_)
            | Command::ChangeSources(_)
            | Command::Creators(_)
            | Command::Level(_)
            | Command::Locks(_)
            | Command::Backups(_)
            | Command::Trust(_)
            | Command::Keyed(_)
            | Command::Moves(_) => None,
        }
    }

    /// Refuses a write to a namespace that is being removed.
    pub(crate) fn check_namespace(&self, view: View<'_>) -> Result<(), Refusal> {
        match self.written_namespace().filter(|it| removing::has(view, it, removing::WHOLE)) {
            Some(name) => Err(Refusal::BeingRemoved { what: format!("namespace {name}") }),
            None => Ok(()),
        }
    }

    /// The namespace in which the command can write without a live lease. A command that needs a lease is left out, so
    /// that its caller learns that the lease is lost.
    fn written_namespace(&self) -> Option<&str> {
        use masters::Command::{FindId, OpenLease, SetState};
        match self {
            Command::State(command) => Some(command.namespace()),
            Command::Masters(command) => {
                let writes = matches!(command, FindId { .. } | SetState { .. } | OpenLease { .. });
                writes.then(|| command.namespace())
            }
            Command::ChangeSources(command) => {
                use changesources::Command::{Await, Claim};
                (!matches!(command, Claim { .. } | Await { .. })).then(|| command.namespace())
            }
            Command::Creators(command) => Some(command.item().0),
            Command::Import(command) => Some(&command.namespace),
            Command::Objects(command) => Some(command.namespace()),
            Command::Stm(command) => Some(&command.namespace),
            Command::Commit(command) => Some(&command.namespace),
            Command::Claimed(command) => Some(&command.commit.namespace),
            Command::Fences(command) => Some(command.write.data().namespace()),
            Command::Locks(command) => {
                matches!(command, locks::Command::OpenLease { .. }).then(|| command.namespace())
            }
            Command::Keyed(command) => match &command.write {
                keyed::Write::Value(value)
                | keyed::Write::Claimed { value, .. }
                | keyed::Write::Expiring { value, .. }
                | keyed::Write::Keeping { value, .. } => Some(&value.namespace),
                keyed::Write::Commit(keyed) => Some(&keyed.commit.namespace),
                keyed::Write::Prefix(prefix) => Some(&prefix.namespace),
                keyed::Write::Lock(lock) => {
                    matches!(lock.write, keyed::LockWrite::Take { .. }).then_some(&lock.namespace)
                }
            },
            Command::Removal(command) => {
                (command.target != removal::Target::Namespace).then_some(&command.namespace)
            }
            Command::Session(_)
            | Command::Level(_)
            | Command::Fenced(_)
            | Command::Moves(_)
            | Command::Backups(_)
            | Command::Trust(_) => None,
        }
    }
}

/// A connector's functions for printing its rows and for checking their invariants.
pub(crate) struct Rows {
    /// Describes a row; `None` if it belongs to another connector.
    pub(crate) describe: fn(&[u8], Option<&[u8]>) -> Described,
    /// Appends a message for each invariant that the rows violate at the given revision.
    pub(crate) audit: fn(View<'_>, u64, &mut Vec<String>) -> Result<(), Fault>,
}

/// A connector's functions for granting freed resources (locks or change sources) to waiting leases.
pub(crate) struct Queues {
    /// Whether any free resource has a lease waiting for it.
    pub(crate) has_freed: fn(View<'_>) -> Result<bool, Fault>,
    /// Grants the first free resource that has a waiter. Returns the number of grants to count toward the maximum that
    /// one log entry may make.
    pub(crate) serve_freed: fn(&mut Txn<'_>) -> Result<usize, Fault>,
}

macro_rules! connectors {
    (rows of $module:ident) => { Rows { describe: $module::describe, audit: $module::audit } };
    ($event:ident in $module:ident) => { $module::is_event };
    (queues of $module:ident) => {
        Queues { has_freed: $module::has_freed, serve_freed: $module::serve_freed }
    };
    ($(
        $(#[$doc:meta])* $number:literal $name:ident($module:ident)
        $(, keeps $rows:ident)? $(, serves $queues:ident)? $(, reports $event:ident)?;
    )*) => {
        // bincode encodes an enum variant as its position in the enum.
        const _: () = {
            enum Position { $($name,)* }
            $(assert!(Position::$name as u32 == $number, "a new connector comes last");)*
        };

        /// The inspection functions of each connector that stores rows in the state.
        pub(crate) const ROWS: &[Rows] = &[$($(connectors!($rows of $module),)?)*];
        /// The queue functions of each connector that has wait queues. Apply calls them in this order.
        pub(crate) const QUEUES: &[Queues] = &[$($(connectors!($queues of $module),)?)*];

        /// A command for one of the connectors.
        #[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
        pub enum Command {
            $($(#[$doc])* $name($module::Command),)*
        }

        /// A reply from one of the connectors.
        #[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
        pub enum Reply {
            $($(#[$doc])* $name($module::Reply),)*
        }

        /// Delegates each method to the connector.
        impl Operation for Command {
            type Reply = Reply;

            fn validate(&self) -> Result<(), Refusal> {
                match self { $(Command::$name(command) => command.validate(),)* }
            }

            fn level(&self) -> u32 {
                match self { $(Command::$name(command) => command.level(),)* }
            }

            fn needs_session(&self) -> bool {
                match self { $(Command::$name(command) => command.needs_session(),)* }
            }

            fn text_bytes(&self) -> usize {
                match self { $(Command::$name(command) => command.text_bytes(),)* }
            }

            fn raises_revision(&self) -> bool {
                match self { $(Command::$name(command) => command.raises_revision(),)* }
            }

            fn growth(&self, view: View<'_>) -> Result<u64, Fault> {
                match self { $(Command::$name(command) => command.growth(view),)* }
            }

            fn touches(&self, session: u64) -> Vec<Vec<u8>> {
                match self { $(Command::$name(command) => command.touches(session),)* }
            }

            fn relies_on(&self, session: u64) -> Option<Vec<Vec<u8>>> {
                match self { $(Command::$name(command) => command.relies_on(session),)* }
            }

            fn contends_for(&self) -> Option<Vec<u8>> {
                match self { $(Command::$name(command) => command.contends_for(),)* }
            }

            fn known(&self, view: View<'_>, context: Context) -> Result<Option<Reply>, Stop> {
                match self {
                    $(Command::$name(command) => {
                        Ok(command.known(view, context)?.map(Reply::$name))
                    })*
                }
            }

            fn lapsed_in_the_way(&self, view: View<'_>) -> Result<Option<u64>, Fault> {
                match self { $(Command::$name(command) => command.lapsed_in_the_way(view),)* }
            }

            fn is_awaited(&self, view: View<'_>) -> Result<bool, Fault> {
                match self { $(Command::$name(command) => command.is_awaited(view),)* }
            }

            fn serve(&self, txn: &mut Txn<'_>) -> Result<(), Fault> {
                match self { $(Command::$name(command) => command.serve(txn),)* }
            }

            fn apply(&self, txn: &mut Txn<'_>, context: Context) -> Result<Reply, Stop> {
                match self {
                    $(Command::$name(command) => command.apply(txn, context).map(Reply::$name),)*
                }
            }
        }

        /// The new state of an item at a revision, as reported to watches.
        ///
        /// An event is derived from the changed row alone, so every node produces the same events from the same
        /// entries. The events of one revision are in key order, with at most one per item. An expired lease is
        /// reported when its row is removed, which may happen later than the lease's deadline.
        #[derive(Clone, Debug, PartialEq, Eq)]
        pub enum Event {
            $($(#[doc = concat!("Of [`", stringify!($module), "`].")] $event($module::Event),)?)*
            /// Of [`removal`], which deletes the rows of other connectors.
            Removed(removal::Event),
        }

        impl Event {
            /// The event's namespace.
            pub fn namespace(&self) -> &str {
                match self {
                    $($(Event::$event(event) => event.namespace(),)?)*
                    Event::Removed(event) => event.namespace(),
                }
            }
        }

        impl Change {
            /// Returns whether watches report this change as an event. Does not decode the key.
            pub fn is_event(&self) -> bool {
                if values::is_renewal(self) {
                    return false;
                }
                false $($(|| connectors!($event in $module)(&self.key))?)*
                    || removal::event(&self.key, self.value.as_deref()).is_some()
            }

            /// The event for this change; `None` for bookkeeping rows (sessions, indexes, counters, deadlines).
            pub fn event(&self) -> Result<Option<Event>, Fault> {
                if values::is_renewal(self) {
                    return Ok(None);
                }
                $($(if let Some(event) = $module::event(&self.key, self.value.as_deref()) {
                    return Ok(Some(Event::$event(event?)));
                })?)*
                let removed = removal::event(&self.key, self.value.as_deref()).transpose()?;
                Ok(removed.map(Event::Removed))
            }
        }
    };
}
use connectors;
