//! Writes go on over faulty networks, on real sockets.
//!
//! A *cell* of the [`table`] is a fault, its location, and an act during the fault. Each cell gets a new cluster, and all
//! cells have the same [`invariant`]. They mostly wait, so several run at once.
//!
//! - `HOLDFAST_CELLS`: runs only the cells whose names contain one of these texts, separated by commas.
//! - `HOLDFAST_CELLS_AT_ONCE`: how many cells run side by side.
// guarantee: connected-majority-serves, one-health-verdict

mod acts;
mod bed;
mod faults;
mod invariant;
mod table;

use std::process::Command;
use std::sync::Mutex;

use anyhow::ensure;
use holdfast_cluster_tests::{machines, report, skip, timed};

use bed::{Bed, OUTSIDER, PROXY};
use table::Cell;

#[test]
fn writes_go_on_under_the_main_faults() -> anyhow::Result<()> {
    run(table::main_cells())
}

#[test]
#[ignore = "it takes minutes, so scripts/dev/full-size runs it"]
fn the_whole_table_holds_in_a_plain_cluster() -> anyhow::Result<()> {
    run(table::all_cells())
}

#[test]
#[ignore = "it takes minutes, so scripts/dev/full-size runs it"]
fn the_whole_table_holds_in_a_secured_cluster() -> anyhow::Result<()> {
    run(table::all_cells().into_iter().map(Cell::secured).collect())
}

fn run(mut cells: Vec<Cell>) -> anyhow::Result<()> {
    if Command::new("nft").arg("--version").output().is_err() {
        return skip("faults of the network need nft (nftables)");
    }
    if let Ok(wanted) = std::env::var("HOLDFAST_CELLS") {
        cells.retain(|cell| wanted.split(',').any(|text| cell.to_string().contains(text)));
        ensure!(!cells.is_empty(), "HOLDFAST_CELLS={wanted} matches no cell");
    }
    let at_once = match std::env::var("HOLDFAST_CELLS_AT_ONCE") {
        Ok(count) => count.parse::<std::num::NonZeroUsize>()?.get(),
        Err(_) => timed(4, 7),
    };
    let (waiting, failed) = (Mutex::new(cells.into_iter()), Mutex::new(Vec::new()));
    let next = || waiting.lock().unwrap().next();
    std::thread::scope(|scope| {
        for _ in 0..at_once {
            scope.spawn(|| {
                while let Some(cell) = next() {
                    if let Err(error) = run_cell(cell) {
                        eprintln!("----- failed: {cell}: {error:#}");
                        failed.lock().unwrap().push(cell.to_string());
                    }
                }
            });
        }
    });
    let failed = failed.into_inner()?;
    ensure!(failed.is_empty(), "repeat the failures with HOLDFAST_CELLS={}", failed.join(","));
    Ok(())
}

fn run_cell(cell: Cell) -> anyhow::Result<()> {
    machines::test(if cell.fault.has_proxy() { PROXY } else { OUTSIDER }, async |site| {
        let mut bed = Bed::start(site, cell).await?;
        report(&cell.to_string(), invariant::check(&mut bed).await?);
        Ok(())
    })
}
