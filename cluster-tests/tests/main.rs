//! All tests against clusters of real processes, in one binary: a folder for each tier, in it a folder for each
//! subject, and a file for each property.
//!
//! The feature `system` adds the system tier, which may use the helpers of the quick tier.

// Some helpers serve only the system tier. The lints check for dead code with that tier.
#![cfg_attr(not(feature = "system"), allow(dead_code))]

mod quick;
mod support;
#[cfg(feature = "system")]
mod system;
