//! Files and directories that the user names, and the formats of exports and imports.
//!
//! Only `input` and `destination` open a file that the user names, so `-`, pipes and links work in every command.

pub(crate) mod destination;
pub(crate) mod dirs;
pub(crate) mod export_file;
pub(crate) mod input;
pub(crate) mod lines;
mod scratch;
pub(crate) mod value_file;

pub(crate) use destination::Destination;
pub(crate) use input::Input;
pub(crate) use scratch::Scratch;
