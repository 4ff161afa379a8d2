//! The services of the client port. Each converts between protobuf messages and commands.

mod attach;
mod backups;
mod changesources;
pub(crate) mod cluster;
mod download;
mod export;
mod feed;
pub(crate) mod health;
mod locks;
mod masters;
mod objects;
mod pipeline;
pub(crate) mod reflection;
mod seeds;
mod state;
mod stm;
mod trust;
mod upload;
pub(crate) mod waiting;
pub(crate) mod watch;
