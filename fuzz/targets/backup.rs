//! Reads a backup, and lists its contents.
//!
//! Each part of an input is the kind of a record and its uncompressed payload. A part of any other kind goes into the
//! file unchanged, as the file's beginning does.

#![no_main]

use std::io::{Seek as _, Write as _};

use anyhow::Result;
use holdfast_fuzz::{SEPARATOR, histories, parts, rows};
use holdfast_machine::State;
use holdfast_node::fuzz::write_backup;
use holdfast_node::recovery::Contents;

const UNCHANGED: u8 = 0;
const HEAD: u8 = 1;
const ROWS: u8 = 2;
const BODIES: u8 = 3;
const END: u8 = 4;

holdfast_fuzz::target!(seeds, run);

fn seeds() -> Result<Vec<Vec<u8>>> {
    let mut seeds = Vec::new();
    for (state, _) in histories::states()? {
        let pieces = write_backup(&state)?;
        let mut parts = vec![[&[UNCHANGED], &pieces[0][..]].concat()];
        for record in &pieces[1..] {
            let (kind, payload) = (record[0], &record[5..record.len() - 4]);
            let payload = match kind {
                ROWS => rows::marked(&zstd::decode_all(payload)?, u32::to_le),
                BODIES => zstd::decode_all(payload)?,
                END => Vec::new(),
                _ => payload.to_vec(),
            };
            parts.push([&[kind], &payload[..]].concat());
        }
        seeds.push(parts.join(SEPARATOR));
    }
    Ok(seeds)
}

fn run(input: &[u8]) -> Result<()> {
    let parts = parts(input);
    let records = parts.iter().filter_map(|part| part.split_first());
    let mut records: Vec<_> = records.map(|(kind, payload)| (*kind, payload.to_vec())).collect();
    repair_digests(&mut records);
    let mut file = tempfile::tempfile().expect("a temporary file");
    file.write_all(&pack(records)?).and_then(|()| file.rewind()).expect("the disk has space");
    let contents = Contents::read(file, "backup".as_ref(), "default".to_owned())?;
    for object in contents.objects()? {
        contents.values(object.id)?;
    }
    contents.masters()?;
    contents.change_sources()?;
    Ok(())
}

/// Makes the header row and the head agree with the rows.
fn repair_digests(records: &mut [(u8, Vec<u8>)]) {
    if let [_, (HEAD, head), (ROWS, stream), ..] = records
        && let Some(head) = head.first_chunk_mut::<56>()
        && let Ok(state) = State::from_rows(rows::repair(stream, u32::to_le))
    {
        head[..8].copy_from_slice(&state.header().revision.to_le_bytes());
        head[16..24].copy_from_slice(&state.bytes().to_le_bytes());
        head[24..].copy_from_slice(&state.header().digest.to_bytes());
    }
}

fn pack(records: Vec<(u8, Vec<u8>)>) -> Result<Vec<u8>> {
    let mut file = Vec::new();
    for (kind, payload) in records {
        let payload = match kind {
            HEAD => payload,
            ROWS | BODIES => zstd::bulk::compress(&payload, 1)?,
            END => [blake3::hash(&file).as_bytes(), &payload[..]].concat(),
            _ => {
                file.extend(payload);
                continue;
            }
        };
        let record = [&[kind][..], &u32::try_from(payload.len())?.to_le_bytes(), &payload].concat();
        file.extend(&record);
        file.extend(crc32fast::hash(&record).to_le_bytes());
    }
    Ok(file)
}
