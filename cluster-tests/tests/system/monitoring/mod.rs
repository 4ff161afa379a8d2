//! What a cluster reports: status, probes, metrics, logs and the page.

mod callers;
mod events;
mod log_pipe;
mod looking;
pub(crate) mod metrics;
mod nested_record;
mod page;
mod ready;
mod situations;
pub(crate) mod status;
mod ui;
