//! The `holdfast` command: its output and its exit codes.

mod command_line;
pub(crate) mod transcripts;
