//! Looks up an object body by hash: first in memory, among the writes not yet checkpointed, and then on disk.

use std::collections::HashMap;
use std::io;
use std::sync::{Arc, Mutex};

use super::bodies::{Bodies, BodyChange, Hash, name};
use crate::store::error::Damaged;
use crate::store::locked;

/// The sources of bodies: the databases, and memory for the bodies that wait for a checkpoint.
pub(super) struct Readable(Mutex<Inner>);
struct Inner {
    /// Bodies that no checkpoint has written yet, each with the applied index at which it was most recently added.
    waiting: HashMap<Hash, (Arc<[u8]>, u64)>,
    /// The current generation first, followed by older ones that may still have readers. Empty once closed.
    stores: Vec<Arc<Bodies>>,
    /// Bodies that were still waiting when their generation was replaced. They stay until it has no readers.
    unwritten: HashMap<Hash, Arc<[u8]>>,
}

impl Readable {
    pub(super) fn new(bodies: Arc<Bodies>) -> Readable {
        Readable(Mutex::new(Inner {
            waiting: HashMap::new(),
            stores: vec![bodies],
            unwritten: HashMap::new(),
        }))
    }

    /// Keeps newly added bodies in memory, so that they can be read before a checkpoint has written them.
    pub(super) fn add(&self, bodies: &[BodyChange], applied_index: u64) {
        let mut inner = locked(&self.0);
        for (hash, bytes) in bodies {
            if let Some(bytes) = bytes {
                inner.waiting.insert(*hash, (bytes.clone(), applied_index));
            }
        }
    }

    /// Frees the in-memory copies of the bodies added up to `applied_index`, because a checkpoint has written them.
    pub(super) fn written(&self, applied_index: u64) {
        locked(&self.0).waiting.retain(|_, (_, index)| *index > applied_index);
    }

    /// Frees the in-memory copy of a body that now has a file, unless the body was added again after `applied_index`.
    pub(super) fn note_in_file(&self, hash: &Hash, applied_index: u64) {
        let mut inner = locked(&self.0);
        if inner.waiting.get(hash).is_some_and(|(_, index)| *index <= applied_index) {
            inner.waiting.remove(hash);
        }
    }

    /// Adds the body store of a new generation, which has the state at `applied_index`. Reads try it before the older
    /// stores.
    pub(super) fn prefer(&self, bodies: Arc<Bodies>, applied_index: u64) {
        let Inner { waiting, stores, unwritten } = &mut *locked(&self.0);
        stores.insert(0, bodies);
        let superseded = waiting.extract_if(|_, (_, index)| *index <= applied_index);
        unwritten.extend(superseded.map(|(hash, (bytes, _))| (hash, bytes)));
    }

    /// Stops reading from a generation that is no longer needed.
    pub(super) fn forget(&self, bodies: &Arc<Bodies>) {
        let mut inner = locked(&self.0);
        inner.stores.retain(|readable| !Arc::ptr_eq(readable, bodies));
        if inner.stores.len() == 1 {
            inner.unwritten.clear();
        }
    }

    /// Lets go of all databases. Each closes when its last read ends.
    pub(super) fn close(&self) {
        let stores = std::mem::take(&mut locked(&self.0).stores);
        // Outside the lock, because closing waits for the disk.
        drop(stores);
    }

    /// Reads a body and verifies its hash; `None` if no source has it.
    pub(super) fn read(&self, hash: &Hash) -> io::Result<Option<Arc<[u8]>>> {
        let stores = {
            let inner = locked(&self.0);
            let waiting = inner.waiting.get(hash).map(|(bytes, _)| bytes);
            if let Some(bytes) = waiting.or_else(|| inner.unwritten.get(hash)) {
                return Ok(Some(bytes.clone()));
            }
            inner.stores.clone()
        };
        if stores.is_empty() {
            return Err(io::Error::other("the state store is closed"));
        }
        // A body that is damaged in one generation may be intact in another.
        let mut damaged = None;
        for bodies in stores {
            match bodies.read(hash) {
                Ok(Some(bytes)) => return Ok(Some(bytes.into())),
                Ok(None) => {}
                Err(error) if error.kind() == io::ErrorKind::InvalidData => damaged = Some(error),
                Err(error) => return Err(error),
            }
        }
        damaged.map_or(Ok(None), Err)
    }

    /// Builds the error for a body that a row refers to, but that is neither in memory nor on disk.
    pub(super) fn missing(&self, hash: &Hash) -> Damaged {
        let stores = &locked(&self.0).stores;
        let path = stores.first().map(|bodies| bodies.db().path().to_owned());
        Damaged { path: path.unwrap_or_default(), cause: format!("body {} is missing", name(hash)) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::store::state::bodies::tests::{body, made};

    #[test]
    fn what_is_damaged_in_one_generation_is_read_from_another() {
        let temps = [(); 2].map(|()| tempfile::tempdir().expect("a directory"));
        let [old, new] = [0, 1].map(|at| Arc::new(made(&temps[at])));
        let (hash, bytes) = body(10);
        old.put(&hash, &bytes).expect("put");
        new.put(&hash, b"damaged").expect("put");
        let readable = Readable::new(old.clone());
        readable.prefer(new, 0);
        assert_eq!(readable.read(&hash).expect("read").as_deref(), Some(&*bytes));
        readable.forget(&old);
        assert_eq!(readable.read(&hash).expect_err("damaged").kind(), io::ErrorKind::InvalidData);
    }

    #[test]
    fn what_waits_is_read_until_it_is_written() {
        let temp = tempfile::tempdir().expect("a directory");
        let bodies = Arc::new(made(&temp));
        let readable = Readable::new(bodies.clone());
        let (hash, bytes) = body(10);
        readable.add(&[(hash, Some(Arc::from(&*bytes)))], 5);
        readable.add(&[(hash, None)], 6);
        readable.written(4);
        readable.note_in_file(&hash, 4);
        assert_eq!(readable.read(&hash).expect("read").as_deref(), Some(&*bytes));
        readable.written(5);
        assert_eq!(readable.read(&hash).expect("read"), None);
        readable.add(&[(hash, Some(Arc::from(&*bytes)))], 7);
        readable.note_in_file(&hash, 7);
        assert_eq!(readable.read(&hash).expect("read"), None);
        bodies.put(&hash, &bytes).expect("put");
        assert_eq!(readable.read(&hash).expect("read").as_deref(), Some(&*bytes));
    }
}
