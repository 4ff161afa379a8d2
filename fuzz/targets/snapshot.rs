//! Receives a snapshot's state, and decodes its rows. An input has the metadata, and then the stream of rows.

#![no_main]

use anyhow::{Result, bail};
use holdfast_fuzz::{SEPARATOR, histories, parts, rows};
use holdfast_node::fuzz::{read_snapshot, write_snapshot};
use holdfast_proto::peer::SnapshotEnd;

holdfast_fuzz::target!(seeds, run);

fn seeds() -> Result<Vec<Vec<u8>>> {
    let mut seeds = Vec::new();
    for (state, _) in histories::states()? {
        let (meta, stream) = write_snapshot(&state)?;
        seeds.push([&meta[..], &rows::marked(&stream, u32::to_be)].join(SEPARATOR));
    }
    Ok(seeds)
}

fn run(input: &[u8]) -> Result<()> {
    let [meta, stream] = parts(input)[..] else { bail!("an input has two parts") };
    let mut stream = stream.to_vec();
    let count = rows::repair(&mut stream, u32::to_be).len() as u64;
    let end = SnapshotEnd { rows: count, crc32: crc32fast::hash(&stream), bodies: 0 };
    let frames: Vec<_> = stream.chunks(stream.len() / 3 + 1).collect();
    rows::decode(&read_snapshot(meta, &frames, &end)?)
}
