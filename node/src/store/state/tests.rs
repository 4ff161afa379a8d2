//! The state store on a disk that is nearly full, and when it is stopped with a backlog.
// guarantee: graceful-shutdown, reserved-disk-space

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::{Barrier, mpsc};
use std::time::Instant;

use holdfast_machine::disk_space::{self, STATE_LEAVES};

use super::*;
use crate::store::durable;
use crate::store::tests::Modelled;

const HANG: Duration = Duration::from_secs(60);

/// A store, and the rows that it must have.
struct Bench {
    store: StateStore,
    rows: BTreeMap<Arc<[u8]>, Arc<[u8]>>,
    index: u64,
}

impl Bench {
    fn open(path: &Path) -> Bench {
        let dir = DataDir::open(path, Arc::new(|fault| panic!("{fault}"))).expect("a directory");
        let (store, rows) = StateStore::open(&dir).expect("open");
        Bench { index: store.synced_index(), store, rows: rows.into_iter().collect() }
    }

    /// Sets rows to values of this size in one write, or removes them.
    fn write(
        &mut self,
        keys: impl Iterator<Item = u32>,
        bytes: Option<usize>,
        bodies: &[BodyChange],
    ) {
        self.index += 1;
        let value: Option<Arc<[u8]>> =
            bytes.map(|bytes| vec![self.index.to_le_bytes()[0]; bytes].into());
        let change = |number: u32| {
            let key: Arc<[u8]> = Arc::from(number.to_be_bytes());
            let before = match &value {
                Some(value) => self.rows.insert(key.clone(), value.clone()),
                None => self.rows.remove(&key),
            };
            RowChange { key, value: value.clone(), is_new: before.is_none() }
        };
        let rows = keys.map(change).collect();
        let header: Row = (Arc::from([0]), Arc::from([]));
        self.rows.insert(header.0.clone(), header.1.clone());
        self.store.write(rows, bodies.to_vec(), header, self.index).expect("write");
        self.store.pins().publish(self.index);
    }

    fn sync(&self) {
        durable(|done| self.store.sync(done)).expect("sync");
    }

    fn leave(&self, bytes: u64) {
        self.store.room().free_bytes_max.store(STATE_LEAVES + bytes, Ordering::Relaxed);
    }

    /// Asks for a checkpoint that does not fit.
    fn put_off(&self) {
        let error = durable(|done| self.store.sync(done)).expect_err("no room");
        assert_eq!(error.kind(), io::ErrorKind::StorageFull);
        assert!(self.store.synced_index() < self.index);
    }

    fn wait_until_stored(&self, index: u64) {
        wait("it is stored", || self.store.synced_index() >= index);
    }
}

fn wait(what: &str, is_so: impl Fn() -> bool) {
    let began = Instant::now();
    while !is_so() {
        assert!(began.elapsed() < HANG, "{what}");
        std::thread::sleep(Duration::from_millis(10));
    }
}

fn body(bytes: usize) -> BodyChange {
    let bytes = vec![7; bytes];
    (*blake3::hash(&bytes).as_bytes(), Some(bytes.into()))
}

#[test]
fn a_checkpoint_waits_for_the_space_that_it_names_and_sled_keeps_to_it() {
    for (count, bytes) in [(10_000, 200), (2_000, 4_000), (200, 50_000)] {
        let temp = tempfile::tempdir().expect("a directory");
        let mut bench = Bench::open(temp.path());
        for (step, value) in [(1, Some(bytes)), (1, Some(bytes)), (2, Some(1)), (1, None)] {
            let before = bench.store.disk_bytes();
            bench.leave(0);
            bench.write((0..count).step_by(step), value, &[]);
            bench.put_off();
            let needed =
                bench.store.room().shortage().expect("it waits").needed_bytes - STATE_LEAVES;
            bench.leave(needed);
            bench.wait_until_stored(bench.index);
            // A removed row costs only its key.
            assert!(
                value.is_some() || needed <= disk_space::checkpoint(u64::from(count + 1) * 68, 0)
            );
            let grown = bench.store.disk_bytes().saturating_sub(before);
            assert!(grown <= needed, "{count} rows of {bytes} to {value:?}: {grown} of {needed}");
        }
    }
}

#[test]
fn a_new_generation_replaces_a_checkpoint_that_waits() {
    let temp = tempfile::tempdir().expect("a directory");
    let mut bench = Bench::open(temp.path());
    bench.write(0..100, Some(50_000), &[]);
    bench.sync();
    bench.leave(0);
    let [small, large, gone, late] = [10, LARGE_BYTES + 1, 11, 12].map(body);
    bench.write(100..103, Some(1), &[small.clone(), large.clone(), gone.clone()]);
    let reader = bench.store.pins().pin(bench.index);
    bench.write(1..100, None, &[(gone.0, None)]);
    bench.put_off();
    wait("it asks for a rewrite", || {
        bench.store.0.shared.keeps_removed_bodies.load(Ordering::Relaxed)
    });

    // The copy is slower than the next write, which removes a row that the old generation never had.
    let (index, rows) = (bench.index, bench.rows.clone());
    bench.store.rewrite(Box::new(Modelled { index, rows, bodies: vec![small.0, large.0] }), 0);
    bench.write(100..101, None, std::slice::from_ref(&late));
    bench.wait_until_stored(index);
    bench.leave(disk_space::checkpoint(1 << 10, 0));
    bench.write(103..104, Some(1), &[]);
    wait("it fits", || durable(|done| bench.store.sync(done)).is_ok());
    assert_eq!(bench.store.room().shortage(), None);
    assert_eq!(bench.store.body(&gone.0).ok(), gone.1, "it still has a reader");

    let Bench { store, rows, index } = bench;
    drop((reader, store));
    let bench = Bench::open(temp.path());
    assert!(bench.rows == rows && bench.index == index);
    for (hash, bytes) in [small, large, late, (gone.0, None)] {
        assert!(bench.store.body(&hash).ok() == bytes);
    }
}

// guarantee: idle-nodes-rest
#[test]
fn no_rewrite_follows_another_unless_something_has_changed() {
    let temp = tempfile::tempdir().expect("a directory");
    let mut bench = Bench::open(temp.path());
    // A write without rows changes only the header, as a tick does.
    for (rows, rewrites) in [(1, 1), (0, 1), (1, 2)] {
        bench.write(0..rows, Some(1), &[]);
        let (index, rows) = (bench.index, bench.rows.clone());
        bench.store.rewrite(Box::new(Modelled { index, rows, bodies: Vec::new() }), 0);
        bench.sync();
        assert_eq!(bench.store.0.shared.next_generation.load(Ordering::Relaxed), 2 + rewrites);
        wait("it is counted", || bench.store.rewrites() == rewrites);
    }
}

// guarantee: idle-nodes-rest
#[test]
fn terms_from_before_the_last_rewrite_start_no_other() {
    let temp = tempfile::tempdir().expect("a directory");
    let mut bench = Bench::open(temp.path());
    for (seen, rewrites) in [(0, 1), (0, 1), (1, 2)] {
        bench.write(0..1, Some(1), &[]);
        let state = Modelled { index: bench.index, rows: bench.rows.clone(), bodies: Vec::new() };
        let terms = Terms { rewrites_seen: Some(seen), ..Terms::default() };
        bench.store.rewrite_on(terms, Box::new(state));
        bench.sync();
        assert_eq!(bench.store.0.shared.next_generation.load(Ordering::Relaxed), 2 + rewrites);
        wait("it is counted", || bench.store.rewrites() == rewrites);
    }
}

#[test]
fn a_checkpoint_that_waits_has_a_limit_and_is_dropped_at_the_end() {
    let temp = tempfile::tempdir().expect("a directory");
    let mut bench = Bench::open(temp.path());
    bench.leave(0);
    bench.write(0..64, Some(writer::HELD_BYTES_MAX / 64), &[]);
    bench.put_off();
    assert!(!bench.store.holds_too_much());
    bench.write(64..65, Some(1), &[]);
    wait("it holds too much", || bench.store.holds_too_much());
    drop(bench);
    assert_eq!(Bench::open(temp.path()).index, 0);
}

#[test]
fn a_stop_writes_a_few_changes_but_no_backlog() {
    for (rows, stored_index) in [(1, 4), (5_000, 1)] {
        let temp = tempfile::tempdir().expect("a directory");
        let mut bench = Bench::open(temp.path());
        bench.write(0..1, Some(1), &[]);
        // The callback holds the writer until the store stops.
        let (shared, (holds, held)) = (bench.store.0.shared.clone(), mpsc::channel());
        bench.store.sync(Box::new(move |_| {
            holds.send(()).expect("the test waits");
            wait("it stops", || shared.is_stopping.load(Ordering::Relaxed));
        }));
        held.recv().expect("a checkpoint");
        (0..3).for_each(|_| bench.write(0..rows, Some(1), &[]));
        bench.store.stop().expect("stop");
        assert!(bench.store.body(&body(1).0).is_err() && bench.store.damaged().is_empty());
        drop(bench);
        assert_eq!(Bench::open(temp.path()).index, stored_index);
    }
}

#[test]
fn a_replaced_generation_is_removed_inside_a_backlog() {
    let temp = tempfile::tempdir().expect("a directory");
    let mut bench = Bench::open(temp.path());
    let new = bench.store.build().and_then(|new| new.finish(0)).expect("a generation");
    // The callback holds the writer until the whole backlog is queued.
    let queued = Arc::new(Barrier::new(2));
    let holds = Arc::clone(&queued);
    bench.store.sync(Box::new(move |_| (0..2).for_each(|_| _ = holds.wait())));
    queued.wait();
    bench.store.0.shared.submit(Job::Swap(Box::new(new), Box::new(|done| done.expect("swap"))));
    // This one runs at the checkpoint of the first large write.
    let (old, (tell, exists)) = (temp.path().join("state-1"), mpsc::channel());
    assert!(old.exists());
    bench.store.sync(Box::new(move |_| tell.send(old.exists()).expect("the test waits")));
    (0..2).for_each(|_| bench.write(0..5_000, Some(1), &[]));
    queued.wait();
    assert_eq!(exists.recv(), Ok(false));
}
