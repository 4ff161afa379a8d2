//! Salvages a log, opens it, and decodes its entries. An input has the sync marker, and then the log's files.
//!
//! The three unused bytes of a record's header damage its three checksums, so that salvage has work to do.

#![no_main]

use std::fs;
use std::path::{Path, PathBuf};
use std::sync::{Arc, LazyLock};

use anyhow::Result;
use holdfast_fuzz::{SEPARATOR, parts};
use holdfast_node::fuzz::{raft_samples, read_log_entry, salvage_log};
use holdfast_node::store::{DataDir, Done, LogStore};

const HEADER_BYTES: usize = 32;
/// More files only make a run slower.
const FILES_MAX: u64 = 4;
const MARKER: &str = "raft-log/synced";

/// The file `CURRENT` of a data directory that has a log.
static CURRENT: LazyLock<Vec<u8>> = LazyLock::new(|| {
    let temp = tempfile::tempdir().expect("a temporary directory");
    LogStore::open(&open(temp.path())).expect("a new log opens");
    fs::read(temp.path().join("CURRENT")).expect("the log has created it")
});

holdfast_fuzz::target!(seeds, run);

fn seeds() -> Result<Vec<Vec<u8>>> {
    let (temp, (_, entries)) = (tempfile::tempdir()?, raft_samples());
    let done = || -> Done { Box::new(|outcome| outcome.expect("the write is valid")) };
    let (dir, mut files, mut seeds) = (open(temp.path()), Vec::new(), Vec::new());
    for number in 1..FILES_MAX {
        let (log, start) = LogStore::open(&dir)?;
        let next = start.last_index.map_or(1, |last| last + 1);
        log.append((next..).zip(entries.clone()).collect(), done());
        log.truncate_from(next + number, done());
        log.append(vec![(next + number, entries[2].clone())], done());
        log.purge_to(1, b"purged".to_vec(), done());
        log.save_committed(b"committed".to_vec());
        log.save_vote(b"vote".to_vec(), done());
        log.shutdown();
        // Without its free space, the file is full, and the log begins another one.
        let (marker, path) = (fs::read(dir.path().join(MARKER))?, file_path(dir.path(), number));
        let mut file = fs::read(&path)?;
        file.truncate(u32::from_le_bytes(marker[8..12].try_into()?) as usize);
        fs::write(path, &file)?;
        files.push(file);
        seeds.push([&marker[..12], &files.join(SEPARATOR)].join(SEPARATOR));
    }
    Ok(seeds)
}

fn run(input: &[u8]) -> Result<()> {
    let temp = tempfile::tempdir().expect("a temporary directory");
    write(temp.path(), &parts(input)).expect("the disk has space");
    let dir = open(temp.path());
    salvage_log(&dir, 2).expect("salvage reads any damage");
    let (log, _) = LogStore::open(&dir)?;
    for (index, entry) in log.read(0..u64::MAX, u64::MAX)? {
        read_log_entry(index, &entry)?;
    }
    Ok(())
}

fn write(dir: &Path, parts: &[&[u8]]) -> Result<()> {
    fs::write(dir.join("CURRENT"), &*CURRENT)?;
    fs::create_dir(dir.join("raft-log"))?;
    fs::write(dir.join(MARKER), [parts[0], &crc32fast::hash(parts[0]).to_le_bytes()].concat())?;
    let mut before = 0;
    for (number, file) in (1..=FILES_MAX).zip(&parts[1..]) {
        let mut file = file.to_vec();
        repair(number, &mut file, &mut before)?;
        fs::write(file_path(dir, number), file)?;
    }
    Ok(())
}

/// Sets the checksums of a file's records. `before` is that of the previous header.
fn repair(number: u64, file: &mut [u8], before: &mut u32) -> Result<()> {
    let mut at = 0;
    while let Some((header, rest)) =
        file.get_mut(at..).and_then(<[u8]>::split_first_chunk_mut::<HEADER_BYTES>)
    {
        let bytes = u32::from_le_bytes(header[8..12].try_into()?) as usize;
        let payload = rest.get(..bytes).unwrap_or_default();
        let damage = [header[21], header[22], header[23]].map(u32::from);
        header[4..8].copy_from_slice(&(crc32fast::hash(payload) ^ damage[0]).to_le_bytes());
        header[12..16].copy_from_slice(&(*before ^ damage[1]).to_le_bytes());
        let offset = u32::try_from(at)?.to_le_bytes();
        *before = crc32fast::hash(&[&number.to_le_bytes()[..], &offset, &header[4..]].concat());
        header[..4].copy_from_slice(&(*before ^ damage[2]).to_le_bytes());
        at += (HEADER_BYTES + payload.len()).next_multiple_of(8);
    }
    Ok(())
}

fn open(path: &Path) -> DataDir {
    // The call that meets a fault also returns it.
    DataDir::open(path, Arc::new(|_| ())).expect("only the log is damaged")
}

fn file_path(dir: &Path, number: u64) -> PathBuf {
    dir.join(format!("raft-log/{number:016x}.log"))
}
