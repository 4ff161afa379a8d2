//! Programs as masters: `holdfast changesource claim -- COMMAND`.

mod old_node;
mod pollers;
mod servers;
mod site;
mod transcripts;
