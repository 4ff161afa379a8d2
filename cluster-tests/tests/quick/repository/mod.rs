//! The Rust guide is true, and imports follow the layers.

mod guide_rust;
mod imports;
