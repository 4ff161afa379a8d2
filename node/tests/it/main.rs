//! The store on a real disk, in one executable.

mod dir;
mod life;
mod log;
mod state;
