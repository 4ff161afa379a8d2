//! The `holdfast` command: its output, its exit codes and its local clusters.

mod bench;
mod command_line;
mod local_cluster;
mod transcripts;
