//! Tests that repairing a damaged log either keeps the vote and all unapplied entries, or changes nothing.

use std::path::PathBuf;
use std::sync::Arc;

use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};

use super::super::replay;
use super::super::tip::MARK_BLOCK_BYTES;
use super::*;

/// A synced log in several files, and its contents.
struct Written {
    temp: tempfile::TempDir,
    entries: Vec<Bytes>,
    vote: Vec<u8>,
}

fn fault() -> Fault {
    Fault::new(Arc::new(|_| {}))
}

impl Written {
    /// Writes entries from index 0 on, mixed with votes and truncations.
    fn new(random: &mut StdRng, groups: usize) -> Written {
        let temp = tempfile::tempdir_in("/dev/shm").or_else(|_| tempfile::tempdir());
        let mut log =
            Written { temp: temp.expect("a directory"), entries: Vec::new(), vote: Vec::new() };
        let mut tip = Tip::create(&log.path(), fault()).expect("create");
        for nth in 0..groups {
            let payload: Vec<u8> =
                (0..random.random_range(1..2000)).map(|_| random.random()).collect();
            let end = log.entries.len();
            let (kind, index) = match if nth == 0 { 0 } else { random.random_range(0..12) } {
                0 => {
                    log.vote.clone_from(&payload);
                    (Kind::Vote, 0)
                }
                1 => (Kind::Committed, 0),
                2 if end > 3 => {
                    log.entries.truncate(end - 2);
                    (Kind::Truncated, end - 2)
                }
                _ => {
                    log.entries.push(payload.clone().into());
                    (Kind::Entry, end)
                }
            };
            let record = Record { kind, index: index as u64, payload: payload.into() };
            tip.write(&[record]).and_then(|()| tip.sync()).expect("write");
        }
        log
    }

    fn path(&self) -> PathBuf {
        self.temp.path().join("raft-log")
    }

    /// Damages log file `number` with `change`, salvages the entries from index `from` on, and restores the file.
    fn read_with(&self, number: u64, from: usize, change: impl FnOnce(&mut Vec<u8>)) -> Remains {
        let file = file_path(&self.path(), number);
        let whole = fs::read(&file).expect("read");
        let mut changed = whole.clone();
        change(&mut changed);
        fs::write(&file, changed).expect("write");
        let remains = read(&self.path(), from as u64, |_, _| ()).expect("read");
        fs::write(&file, whole).expect("write");
        remains
    }
}

// guarantee: disk-faults-are-contained
#[test]
fn what_is_called_complete_is_complete() {
    let (mut complete, mut repairable, cases) = (0, 0, 600);
    for seed in 0..cases / 100 {
        let mut random = StdRng::seed_from_u64(seed);
        let log = Written::new(&mut random, 160);
        let numbers = numbers(&log.path()).expect("list");
        for case in 0..100 {
            let from = log.entries.len() - random.random_range(0..3_usize).pow(5);
            let number = numbers[random.random_range(0..numbers.len())];
            let remains = log.read_with(number, from, |bytes| {
                let mark = if numbers.last() == Some(&number) { MARK_BLOCK_BYTES } else { 0 };
                let records = &bytes[..bytes.len() - mark as usize];
                let used = records.iter().rposition(|byte| *byte != 0).expect("a record");
                let at = random.random_range(0..used);
                match case % 3 {
                    0 => bytes.truncate(at),
                    1 => bytes[at..used.min(at + 4096)].fill(0),
                    _ => bytes[at] ^= 1 << random.random_range(0..8),
                }
            });
            if remains.is_complete() {
                assert!(remains.entries == log.entries[from..], "seed {seed}, case {case}");
                complete += 1;
                repairable += u64::from(remains.vote.is_some());
            }
            let vote = remains.vote.flatten();
            assert!(vote.is_none_or(|vote| vote == log.vote), "seed {seed}, case {case}");
        }
    }
    let are_mixed = cases / 3 < repairable && repairable < complete && complete < cases;
    assert!(are_mixed, "{complete} complete, {repairable} repairable");
}

/// One flipped bit in an old entry must not keep a single node from starting or from being recovered.
#[test]
fn one_bit_costs_nothing_in_an_applied_entry_and_the_rest_of_the_log_in_a_later_one() {
    let log = Written::new(&mut StdRng::seed_from_u64(0), 12);
    let file = file_path(&log.path(), 1);
    let mut bytes = fs::read(&file).expect("read");
    let payload = bytes.windows(log.entries[1].len()).position(|found| found == log.entries[1]);
    let payload = payload.expect("the entry");
    for bit in 8 * (payload - HEADER_BYTES)..8 * (payload + 1) {
        let remains = log.read_with(1, 2, |bytes| bytes[bit / 8] ^= 1 << (bit % 8));
        assert!(remains.into_records(Vec::new()).is_some(), "bit {bit}");
    }
    bytes[payload] ^= 1;
    fs::write(&file, bytes).expect("write");
    assert!(replay::open(&log.path(), fault()).is_err());
    let short = read(&log.path(), 0, |_, _| ()).expect("read");
    assert!(short.entries == log.entries[..1] && !short.is_complete());

    let remains = read(&log.path(), 2, |_, _| ()).expect("read");
    let records = remains.into_records(b"mark".to_vec()).expect("nothing is lost");
    replace(&log.path(), &records, fault()).expect("replace");
    let tip = replay::open(&log.path(), fault()).expect("it is repaired");
    let Summary { vote, purged, log: indexes, .. } = tip.summary().clone();
    assert_eq!((vote, purged), (Some(log.vote), Some((1, b"mark".to_vec()))));
    let entries = indexes.map(|index| tip.files().read(index).expect("read").expect("an entry"));
    assert!(entries.eq(log.entries[2..].iter().cloned()));
}
