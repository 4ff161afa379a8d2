//! Masters claim change sources, and wait for them.

mod cancelled;
mod held_claim;
mod old_owners;
mod queue;
mod site;
mod spawned;
mod standby;
