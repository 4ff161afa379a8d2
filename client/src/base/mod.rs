//! What every other module uses: errors, settings, clocks and deadlines.

mod boottime;
mod config;
mod deadline;
mod errand;
mod error;
mod locked;
mod millis;
mod stray;
mod thousands;
mod trimmed;

pub use boottime::BootTime;
pub use config::ClientConfig;
pub(crate) use config::{ATTEMPT_TIMEOUT, CALL_TIMEOUT_MAX, WRITE_TIMEOUT_MAX};
pub(crate) use deadline::Deadline;
pub(crate) use errand::Errand;
pub use error::{Applied, Attempt, Cause, Error, Header};
pub(crate) use locked::locked;
pub(crate) use millis::millis;
pub(crate) use stray::refuse_stray;
pub(crate) use thousands::grouped;
pub(crate) use trimmed::trimmed;
