//! The data and the nodes of every release work with this version. // N7

mod migration;
mod mixed;
mod old_data;
mod rolling;
