//! A write to a namespace's data that is applied only while all of its writer's grants hold.
//!
//! # Model
//!
//! The command puts a list of [`Fence`]s around a [`Write`]. If every grant holds, the write does what it does without
//! them, and gets the same reply. Otherwise it is refused, and the refusal names a grant that has ended. So an owner
//! that was presumed dead cannot overwrite its successor's work.
//!
//! Invariant: code that treats some kind of write specially matches on [`Data`], so no fence hides a write from it.

use serde::{Deserialize, Serialize};

use crate::apply::import;
use crate::base::fault::{Fault, Stop};
use crate::base::operation::{Context, Operation};
use crate::base::refusal::Refusal;
use crate::base::table::{Txn, View};
use crate::connectors::ownership::fence;
pub use crate::connectors::ownership::fence::Fence;
use crate::connectors::{commits, objects, removal, stm, values};

/// A write under fences.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Command {
    /// The grants that must hold; at most [`FENCES_MAX`](crate::limits::FENCES_MAX).
    pub fences: Vec<Fence>,
    /// What to do.
    pub write: Write,
}

/// Declares the connectors that write a namespace's data. The order is part of the format, so add at the end.
macro_rules! writes {
    ($($(#[$doc:meta])* $name:ident($module:ident),)*) => {
        /// A write to a namespace's data.
        #[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
        pub enum Write {
            $($(#[$doc])* $name($module::Command),)*
        }

        /// The reply to a [`Write`].
        #[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
        pub enum Reply {
            $($(#[$doc])* $name($module::Reply),)*
        }

        /// The write of a command, whichever fences it has; see [`Command::data`](crate::Command::data).
        #[derive(Clone, Copy, Debug)]
        pub enum Data<'a> {
            $($(#[$doc])* $name(&'a $module::Command),)*
        }

        impl Write {
            pub(crate) fn data(&self) -> Data<'_> {
                match self { $(Write::$name(command) => Data::$name(command),)* }
            }
        }

        /// Delegates each method to the write. None keeps its default, or the write would lose its own.
        impl Operation for Command {
            type Reply = Reply;

            fn validate(&self) -> Result<(), Refusal> {
                fence::validate(&self.fences)?;
                match &self.write { $(Write::$name(it) => it.validate(),)* }
            }

            fn level(&self) -> u32 {
                let write = match &self.write { $(Write::$name(it) => it.level(),)* };
                fence::level(&self.fences).max(write)
            }

            fn needs_session(&self) -> bool {
                match &self.write { $(Write::$name(it) => it.needs_session(),)* }
            }

            fn text_bytes(&self) -> usize {
                let write = match &self.write { $(Write::$name(it) => it.text_bytes(),)* };
                fence::text_bytes(&self.fences) + write
            }

            fn raises_revision(&self) -> bool {
                match &self.write { $(Write::$name(it) => it.raises_revision(),)* }
            }

            fn growth(&self, view: View<'_>) -> Result<u64, Fault> {
                match &self.write { $(Write::$name(it) => it.growth(view),)* }
            }

            fn touches(&self, session: u64) -> Vec<Vec<u8>> {
                match &self.write { $(Write::$name(it) => it.touches(session),)* }
            }

            fn relies_on(&self, session: u64) -> Option<Vec<Vec<u8>>> {
                match &self.write { $(Write::$name(it) => it.relies_on(session),)* }
            }

            fn contends_for(&self) -> Option<Vec<u8>> {
                match &self.write { $(Write::$name(it) => it.contends_for(),)* }
            }

            fn known(&self, view: View<'_>, context: Context) -> Result<Option<Reply>, Stop> {
                let known = match &self.write {
                    $(Write::$name(it) => it.known(view, context)?.map(Reply::$name),)*
                };
                known.map(|reply| self.check(view).map(|()| reply)).transpose()
            }

            fn lapsed_in_the_way(&self, view: View<'_>) -> Result<Option<u64>, Fault> {
                match &self.write { $(Write::$name(it) => it.lapsed_in_the_way(view),)* }
            }

            fn is_awaited(&self, view: View<'_>) -> Result<bool, Fault> {
                match &self.write { $(Write::$name(it) => it.is_awaited(view),)* }
            }

            fn serve(&self, txn: &mut Txn<'_>) -> Result<(), Fault> {
                match &self.write { $(Write::$name(it) => it.serve(txn),)* }
            }

            fn apply(&self, txn: &mut Txn<'_>, context: Context) -> Result<Reply, Stop> {
                self.check(txn.view())?;
                match &self.write {
                    $(Write::$name(it) => it.apply(txn, context).map(Reply::$name),)*
                }
            }
        }
    };
}

writes! {
    /// Object state.
    State(values),
    /// Variables.
    Stm(stm),
    /// The removal of an object.
    Removal(removal),
    /// Imported rows.
    Import(import),
    /// Stored objects.
    Objects(objects),
    /// Several values at once.
    Commit(commits),
}

impl Command {
    fn check(&self, view: View<'_>) -> Result<(), Stop> {
        fence::check(view, self.write.data().namespace(), &self.fences)
    }
}

impl<'a> Data<'a> {
    /// The namespace of the write.
    pub fn namespace(self) -> &'a str {
        match self {
            Data::State(command) => command.namespace(),
            Data::Stm(command) => &command.namespace,
            Data::Removal(command) => &command.namespace,
            Data::Import(command) => &command.namespace,
            Data::Objects(command) => command.namespace(),
            Data::Commit(command) => &command.namespace,
        }
    }
}
