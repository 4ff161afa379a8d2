//! The data of every release, and the nodes of the previous one, work with this version.
// guarantee: old-data-opens

mod floor;
pub(crate) mod frozen;
mod full_stop;
mod migration;
mod mixed;
mod new_calls;
mod old_data;
mod processors;
mod rolling;
mod stray_names;
mod way_back;
