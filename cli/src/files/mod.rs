//! Files and directories that the user names, and the formats of exports and imports.
//!
//! All commands open user-named files through `input` and `destination`, so all support `-`, pipes and symlinks.

pub(crate) mod destination;
pub(crate) mod dirs;
pub(crate) mod export_file;
pub(crate) mod input;
pub(crate) mod lines;
mod scratch;
mod spool;
pub(crate) mod value_file;

pub(crate) use destination::Destination;
pub(crate) use input::Input;
pub(crate) use scratch::Scratch;
pub(crate) use spool::Spool;
