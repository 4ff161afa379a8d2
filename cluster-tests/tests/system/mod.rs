//! The system tier: faults of real processes, limits, and all that needs root, another program or a release.

mod commands;
mod consensus;
mod disks;
mod grpc;
mod http_api;
mod leases;
mod locks;
mod machines;
mod masters;
mod monitoring;
mod objects;
mod operators;
mod repository;
mod state;
mod stm;
mod trust;
mod upgrades;
mod users;
