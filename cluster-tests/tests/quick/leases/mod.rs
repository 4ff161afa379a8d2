//! Masters claim change sources, and wait for them.

mod queue;
