//! One file for each noun and verb of the command line that talks to a cluster.

pub(crate) mod backup;
mod buildbot_sql;
pub(crate) mod changesource;
pub(crate) mod clients;
pub(crate) mod config;
mod exclusive;
pub(crate) mod form;
mod group;
mod hand_over;
pub(crate) mod help;
pub(crate) mod invite;
pub(crate) mod join;
pub(crate) mod lock;
pub(crate) mod master;
pub(crate) mod members;
pub(crate) mod object;
pub(crate) mod recover;
pub(crate) mod restore;
pub(crate) mod state;
pub(crate) mod status;
pub(crate) mod stm;
mod transfer;
pub(crate) mod trust;
pub(crate) mod watch;
