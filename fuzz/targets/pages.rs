//! Reads the state's rows from packed pages, without sled. An input has the checkpoint's record, and then the pages.

#![no_main]

use anyhow::Result;
use holdfast_fuzz::{SEPARATOR, histories, parts};
use holdfast_node::fuzz::{read_pages, write_changes};

holdfast_fuzz::target!(seeds, run);

fn seeds() -> Result<Vec<Vec<u8>>> {
    let mut seeds = Vec::new();
    for (_, changes) in histories::states()? {
        let stream = write_changes(&changes[..changes.len().min(30)]);
        let (first, second) = stream.split_at(stream.len() / 2);
        let checkpoint = [9, 2].map(u64::to_be_bytes);
        seeds.push([checkpoint.as_flattened(), first, second].join(SEPARATOR));
    }
    Ok(seeds)
}

fn run(input: &[u8]) -> Result<()> {
    let parts = parts(input);
    let rows = read_pages(parts[0], &parts[1..])?;
    assert!(rows.is_sorted_by(|one, next| one.0 < next.0), "the keys ascend");
    Ok(())
}
