//! The data and the nodes of every release work with this version.
// guarantee: old-data-opens

mod fences;
mod migration;
mod mixed;
mod old_data;
mod processors;
mod rolling;
mod stray_names;
mod way_back;
