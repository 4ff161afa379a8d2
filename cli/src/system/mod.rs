//! Signals, environment variables and processes, for the commands that need them.

pub(crate) mod children;
pub(crate) mod container;
pub(crate) mod environment;
pub(crate) mod program;
mod signals;
mod stat;

pub(crate) use signals::{IgnoredSignals, RestartGuard, StopSignals, noting_interruption};
pub(crate) use stat::Stat;
