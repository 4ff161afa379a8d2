//! Reclaims the disk space of replaced and removed rows and bodies.
//!
//! The pages of a generation keep every change of a row, and sled hardly ever shrinks its file. So a thread builds a new
//! generation from a clone of the state, while checkpoints continue in the old generation. The thread then adds the
//! changes from those checkpoints.
//!
//! Invariants:
//! - The copy starts from the state at a write. All later changes are added to it, whether or not a checkpoint of
//!   the old generation had room for them.
//! - The new generation has only the bodies that its rows refer to. Readers of an earlier state use the old generation.
//! - The copy is aborted before the free disk space falls below the given minimum.

use std::collections::BTreeMap;
use std::io;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use super::bodies::{Bodies, Hash};
use super::building::{Building, Pause, leaving};
use super::generation::Generation;
use super::pace::Pace;
use super::readable::Readable;
use crate::store::disk_reservations::Reservation;
use crate::store::{DataDir, locked};

/// The longest pause that throttles the copying thread. Cancelling a rewrite may wait this long.
const PAUSE_MAX: Duration = Duration::from_millis(100);
/// The longest that a write of `YIELD_BYTES` or more waits for the copy: well below the time after which a disk counts
/// as hung. A smaller write waits for its share of that.
const YIELD_MAX: Duration = Duration::from_millis(400);
const YIELD_BYTES: u64 = 1 << 20;
const YIELD_STEP: Duration = Duration::from_millis(2);
/// Maximum rounds in which the copying thread catches up with new checkpoints. The writer thread copies what remains.
const ROUNDS_MAX: usize = 8;
/// Number of changes that the writer thread can add in the time that one checkpoint takes.
const FEW_CHANGES: usize = 4096;

/// A callback for the key and value of a row.
pub type EachRow<'a> = dyn FnMut(&[u8], &[u8]) -> io::Result<()> + 'a;

/// The full contents of a state.
pub trait Contents: Send {
    /// The index of the state's last applied entry.
    fn applied_index(&self) -> u64;
    /// Calls `each` with every row in key order, including the header row.
    fn rows(&self, each: &mut EachRow<'_>) -> io::Result<()>;
    /// Calls `each` with the hash of every body that the rows refer to.
    fn bodies(&self, each: &mut dyn FnMut(&Hash) -> io::Result<()>) -> io::Result<()>;
}

/// The conditions of a rewrite.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Terms {
    /// The rewrite pays if the database is larger than this.
    pub(crate) above_bytes: u64,
    /// The space to reserve for the copy.
    pub(crate) copy_bytes: u64,
    /// The free space that the copy must leave.
    pub(crate) spare_bytes: u64,
    /// The number of completed rewrites when the free space was measured, if the terms depend on it.
    pub(crate) rewrites_seen: Option<u64>,
}

/// A new generation that is being written.
pub(crate) struct Rewrite {
    pub(super) began: Instant,
    thread: JoinHandle<io::Result<Building>>,
    since: Arc<Mutex<Since>>,
    is_given_up: Arc<AtomicBool>,
    pub(super) pace: Arc<Pace>,
    old: Old,
    /// Checks the free space during the last changes, without throttling them.
    unthrottled: Pause,
}

/// Where the copy gets its bodies: the old generation, and memory for those that no checkpoint has written.
#[derive(Clone)]
pub(super) struct Old {
    pub(super) bodies: Arc<Bodies>,
    pub(super) readable: Arc<Readable>,
}

/// Changes from checkpoints that the new generation does not have yet.
#[derive(Default)]
pub(crate) struct Since {
    pub(crate) rows: BTreeMap<Arc<[u8]>, Option<Arc<[u8]>>>,
    /// For each changed body, whether a row now refers to it.
    pub(crate) bodies: BTreeMap<Hash, bool>,
}

impl Rewrite {
    /// Starts copying a state whose bodies are in `old`. The copy leaves `spare_bytes` free on the disk.
    pub(super) fn begin(
        dir: DataDir,
        number: u64,
        state: Box<dyn Contents>,
        old: Old,
        Terms { copy_bytes, spare_bytes, .. }: Terms,
        reservation: Reservation,
    ) -> io::Result<Self> {
        let (since, is_given_up) = (Arc::<Mutex<Since>>::default(), Arc::<AtomicBool>::default());
        let pace = Arc::new(Pace::new(copy_bytes));
        let (noted, mut pause) =
            (since.clone(), pause(dir.clone(), spare_bytes, is_given_up.clone(), pace.clone()));
        let (unthrottled, from) = (leaving(dir.clone(), spare_bytes), old.clone());
        let build = move || {
            pause(0)?;
            let mut building = Building::begin(&dir, number, pause)?;
            building.hold(reservation);
            state.rows(&mut |key, value| building.put_row(key, value))?;
            state.bodies(&mut |hash| from.copy(hash, &mut building))?;
            drop(state);
            building.verify()?;
            for _ in 0..ROUNDS_MAX {
                let since = std::mem::take(&mut *locked(&noted));
                if since.add_to(&mut building, &from)? < FEW_CHANGES {
                    break;
                }
            }
            Ok(building)
        };
        let thread = thread::Builder::new().name("store-rewrite".to_owned()).spawn(build)?;
        Ok(Self { began: Instant::now(), thread, since, is_given_up, pace, old, unthrottled })
    }

    /// Calls `change` to record changes that follow the copied state. They are later added to the new generation.
    pub(crate) fn note(&self, change: impl FnOnce(&mut Since)) {
        change(&mut locked(&self.since));
    }

    /// Delays a write of this size while the copy does not keep up with the checkpoints.
    pub(super) fn keep_pace(&self, bytes: u64) {
        let most = YIELD_MAX.mul_f64(bytes.min(YIELD_BYTES) as f64 / YIELD_BYTES as f64);
        let began = Instant::now();
        while self.pace.checkpoints_must_wait() && !self.is_ready() && began.elapsed() < most {
            thread::sleep(YIELD_STEP.min(most));
        }
    }

    /// Whether [`Rewrite::finish`] would return without waiting for the thread.
    pub(crate) fn is_ready(&self) -> bool {
        self.thread.is_finished()
    }

    /// Waits for the copying thread, adds the last changes, and returns the new generation as of `applied_index`.
    pub(crate) fn finish(self, applied_index: u64) -> io::Result<Generation> {
        let mut building =
            self.thread.join().map_err(|_| io::Error::other("its thread has panicked"))??;
        building.set_pause(self.unthrottled);
        locked(&self.since).add_to(&mut building, &self.old)?;
        building.finish(applied_index)
    }

    /// Cancels the rewrite and removes the copy.
    pub(crate) fn give_up(self) {
        self.is_given_up.store(true, Ordering::Relaxed);
        // Wait for the copying thread and drop its result, which deletes the new generation's directory.
        drop(self.thread.join());
    }
}

impl Old {
    fn copy(&self, hash: &Hash, building: &mut Building) -> io::Result<()> {
        building.copy_body(&self.bodies, hash, || self.readable.read(hash))
    }
}

impl Since {
    /// Applies these changes to `building`, and returns how many there were.
    fn add_to(&self, building: &mut Building, old: &Old) -> io::Result<usize> {
        for (key, value) in &self.rows {
            building.change_row(key, value.as_deref())?;
        }
        for (hash, is_named) in &self.bodies {
            if *is_named { old.copy(hash, building)? } else { building.remove_body(hash)? }
        }
        Ok(self.rows.len() + self.bodies.len())
    }
}

/// Returns a callback that throttles the copy, so that other work can run. Each call sleeps for the time that the last
/// step of the copy took, at most `PAUSE_MAX`, unless the copy is behind. It fails if the copy must stop.
fn pause(dir: DataDir, spare_bytes: u64, is_given_up: Arc<AtomicBool>, pace: Arc<Pace>) -> Pause {
    let (mut began, mut check_room) = (Instant::now(), leaving(dir, spare_bytes));
    Box::new(move |bytes| {
        pace.note_copied(bytes);
        if pace.copy_may_pause() {
            thread::sleep(began.elapsed().min(PAUSE_MAX));
        }
        began = Instant::now();
        if is_given_up.load(Ordering::Relaxed) {
            return Err(io::ErrorKind::Interrupted.into());
        }
        check_room(bytes)
    })
}

#[cfg(test)]
mod tests {
    use std::path::Path;
    use std::sync::mpsc;

    use super::*;
    use crate::store::tests::Modelled;
    use crate::store::{BodyChange, Row, RowChange, StateStore};

    const BODIES: u32 = 1_000;
    const LEFT: u32 = 10;
    const BODY_BYTES: usize = 20_000;

    fn open(path: &Path) -> (StateStore, Vec<Row>) {
        let dir = DataDir::open(path, Arc::new(|fault| panic!("{fault}"))).expect("a directory");
        StateStore::open(&dir).expect("open")
    }

    fn header(index: u64) -> Row {
        (Arc::from([0_u8]), Arc::from(index.to_be_bytes()))
    }

    /// Returns test body `number`. Most are small enough for the database, but every hundredth needs its own file.
    fn body(number: u32) -> (Hash, Arc<[u8]>) {
        let mut bytes = vec![7; if number.is_multiple_of(100) { 200_000 } else { BODY_BYTES }];
        bytes[..4].copy_from_slice(&number.to_le_bytes());
        (*blake3::hash(&bytes).as_bytes(), bytes.into())
    }

    fn write(state: &StateStore, index: u64, bodies: Vec<BodyChange>) {
        let row = RowChange {
            key: Arc::from([1]),
            value: Some(Arc::from(index.to_be_bytes())),
            is_new: index == 1,
        };
        state.write(vec![row], bodies, header(index), index).expect("write");
        let (done, answer) = mpsc::channel();
        state.sync(Box::new(move |outcome| done.send(outcome).expect("the test waits")));
        answer.recv().expect("an answer").expect("success");
        state.pins().publish(index);
    }

    /// The state at index 2.
    fn left() -> Box<dyn Contents> {
        let rows = [header(2), (Arc::from([1]), header(2).1)].into();
        Box::new(Modelled {
            index: 2,
            rows,
            bodies: (0..LEFT).map(|number| body(number).0).collect(),
        })
    }

    fn wait(what: &str, is_so: impl Fn() -> bool) {
        let give_up = Instant::now() + Duration::from_secs(60);
        while !is_so() {
            assert!(Instant::now() < give_up, "{what}");
            std::thread::sleep(Duration::from_millis(10));
        }
    }

    fn assert_readable(state: &StateStore, numbers: std::ops::Range<u32>) {
        for (hash, bytes) in numbers.map(body) {
            assert!(state.body(&hash).expect("it is needed") == bytes);
        }
    }

    #[test]
    fn a_copy_that_would_use_the_spare_space_ends_and_leaves_nothing() {
        let temp = tempfile::tempdir().expect("a directory");
        let dir = DataDir::open(temp.path(), Arc::new(|fault| panic!("{fault}"))).expect("open");
        let bodies = Generation::create(&dir, 1).expect("create").bodies;
        let old = Old { readable: Arc::new(Readable::new(bodies.clone())), bodies };
        let terms = Terms { spare_bytes: u64::MAX, ..Terms::default() };
        let rewrite = Rewrite::begin(dir, 2, left(), old, terms, Reservation::default());
        let error = rewrite.expect("begin").finish(2).err().expect("refused");
        assert_eq!(error.kind(), io::ErrorKind::StorageFull);
        assert!(!temp.path().join("state-2").exists());
    }

    #[test]
    fn space_comes_back_while_bodies_are_read() {
        let temp = tempfile::tempdir().expect("a directory");
        let generation = |number: u32| temp.path().join(format!("state-{number}"));
        let (state, _) = open(temp.path());
        write(&state, 1, (0..BODIES).map(body).map(|(hash, bytes)| (hash, Some(bytes))).collect());
        let reader = state.pins().pin(1);
        write(&state, 2, (LEFT..BODIES).map(|number| (body(number).0, None)).collect());
        let before = state.disk_bytes();
        assert!(before > u64::from(BODIES) * BODY_BYTES as u64, "{before}");

        state.rewrite(left(), 0);
        // A body that is added or removed during the rewrite must be added or removed in both generations.
        for number in BODIES..BODIES + 20 {
            let (hash, bytes) = body(number);
            let gone = (number.is_multiple_of(2)).then(|| (body(number - 1).0, None));
            let came = (hash, Some(bytes));
            write(&state, u64::from(number), [Some(came), gone].into_iter().flatten().collect());
        }
        wait("the new generation is used", || state.disk_bytes() < before / 3);
        assert_readable(&state, 0..BODIES);
        assert!(generation(1).exists(), "somebody reads it");
        drop(reader);
        wait("space comes back", || !generation(1).exists());
        let (last, _) = body(LEFT + 1);
        wait("what nobody reads is removed", || state.body(&last).is_err());
        assert_readable(&state, 0..LEFT);
        drop(state);

        let (state, rows) = open(temp.path());
        let index = u64::from(BODIES) + 19;
        let row = (Arc::from([1]), Arc::from(index.to_be_bytes()));
        assert_eq!(rows, [header(index), row]);
        assert_readable(&state, 0..LEFT);
        assert_readable(&state, BODIES + 19..BODIES + 20);
        assert!(state.body(&body(BODIES + 1).0).is_err(), "it went");
    }
}
