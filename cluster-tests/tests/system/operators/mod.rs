//! What operators do to nodes and their directories: found, copy, move, back up and restore.

mod acts;
pub(crate) mod backup;
mod copies;
mod cursors;
mod first_steps;
mod founding;
mod identity;
mod owners;
mod permissions;
mod seeded;
mod successors;
