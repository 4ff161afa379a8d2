//! The commands that work with a cluster or its data. Each module has the flags and code of one subcommand,
//! except `fence`, `guarded`, `remove`, `script` and `stray`, which several of them share.

pub(crate) mod changesource;
pub(crate) mod clients;
pub(crate) mod config;
pub(crate) mod doctor;
mod fence;
pub(crate) mod form;
pub(crate) mod guarded;
pub(crate) mod init;
pub(crate) mod join;
pub(crate) mod lock;
pub(crate) mod master;
pub(crate) mod members;
pub(crate) mod namespace;
pub(crate) mod object;
pub(crate) mod recovery;
mod remove;
mod script;
pub(crate) mod state;
pub(crate) mod status;
pub(crate) mod stm;
mod stray;
pub(crate) mod top;
pub(crate) mod trust;
pub(crate) mod ui;
pub(crate) mod watch;
