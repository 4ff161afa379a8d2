//! The tests of the state machine, in one executable.

mod claim_limits;
mod commit_limits;
mod conditions;
mod creator_limits;
mod fence_limits;
mod lifetime_limits;
mod lock_limits;
mod predecessors;
mod prefix_limits;
mod released;
mod removal;
mod replay;
mod script;
mod scripts;
mod sessions_limit;
mod stm_limits;
mod support;
mod trust;
mod withheld;
