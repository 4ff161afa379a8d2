//! Reads the seeds of a search from the environment.

use std::ops::Range;

use anyhow::{Context as _, ensure};

/// The seeds that `HOLDFAST_SEED` names as `N` or `N..M`; `None` if it is unset.
///
/// # Errors
/// If it names no seed.
pub fn given_seeds() -> anyhow::Result<Option<Range<u64>>> {
    let Ok(given) = std::env::var("HOLDFAST_SEED") else { return Ok(None) };
    let number = |text: &str| text.parse::<u64>().context("HOLDFAST_SEED is N or N..M");
    let seeds = match given.split_once("..") {
        Some((first, end)) => number(first)?..number(end)?,
        None => number(&given)?..number(&given)? + 1,
    };
    ensure!(!seeds.is_empty(), "HOLDFAST_SEED={given} names no seed");
    Ok(Some(seeds))
}
