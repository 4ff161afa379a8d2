//! The README and the Rust guide are true, and imports follow the layers.

mod guide_rust;
mod imports;
mod readme;
