//! Code that the tests of several subjects share.

pub(crate) mod docs;
pub(crate) mod raw;
pub(crate) mod slow_syncs;
pub(crate) mod wanted;
pub(crate) mod wire;
pub(crate) mod writers;
