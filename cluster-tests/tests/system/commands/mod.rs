//! The `holdfast` command: its benchmark, its local clusters, and files of other users.

mod bench;
mod foreign_files;
mod local_cluster;
mod local_masters;
mod local_verbs;
mod slow_lookups;
mod unusual_hosts;
