//! All tests against clusters of real processes, in one binary: a folder for each subject, a file for each property.

mod commands;
mod consensus;
mod disks;
mod grpc;
mod http_api;
mod leases;
mod locks;
mod machines;
mod monitoring;
mod objects;
mod operators;
mod repository;
mod state;
mod stm;
mod support;
mod trust;
mod upgrades;
