//! Bodies that the disk does not return as they were written.
//!
//! The model: such damage concerns this node's copy of one body. Reading that body is refused, and
//! everything else goes on; a [`Fault`](crate::store::Fault) would stop the node at each read, also after a
//! restart. Whoever listens is told, so that the node can raise an alarm.
//!
//! Left out: finding damage before a body is read. What is known is forgotten at a restart.

use std::cell::Cell;
use std::collections::BTreeSet;
use std::io;
use std::panic::{self, AssertUnwindSafe};
use std::path::Path;
use std::sync::{Mutex, OnceLock};

use super::bodies::Hash;
use crate::store::{StoreError, locked};

/// How many damaged bodies are remembered: with more of them the whole disk is in doubt.
const KNOWN_MAX: usize = 4096;

thread_local! {
    static IS_LOADING: Cell<bool> = const { Cell::new(false) };
}

/// Whether a panic of this thread will be reported as damage, so that a panic hook must let it pass.
pub fn is_panic_expected() -> bool {
    IS_LOADING.get()
}

/// Opens and reads the databases in `path`. sled panics on some damage, which is an error here.
pub(crate) fn loading<T>(
    path: &Path,
    load: impl FnOnce() -> Result<T, StoreError>,
) -> Result<T, StoreError> {
    IS_LOADING.set(true);
    let loaded = panic::catch_unwind(AssertUnwindSafe(load));
    IS_LOADING.set(false);
    loaded.unwrap_or_else(|panic| {
        let text = panic.downcast_ref::<String>().map(String::as_str);
        let text = text.or_else(|| panic.downcast_ref::<&str>().copied()).unwrap_or_default();
        let cause = format!("reading it has panicked: {}", text.lines().next().unwrap_or_default());
        Err(StoreError::Corrupt { path: path.to_owned(), cause })
    })
}

type Listener = Box<dyn Fn(&str) + Send + Sync>;

/// The damaged bodies that were met since the start.
#[derive(Default)]
pub(crate) struct Damage {
    known: Mutex<BTreeSet<Hash>>,
    listener: OnceLock<Listener>,
}

impl Damage {
    /// Calls `listener` with the text of each damage from now on; the first listener stays.
    pub(crate) fn listen(&self, listener: Listener) {
        // An error hands back the second listener.
        let _ = self.listener.set(listener);
    }

    /// Takes note of what a read has come to.
    pub(crate) fn note<T>(&self, hash: &Hash, read: &io::Result<T>) {
        let mut known = locked(&self.known);
        match read {
            Ok(_) => {
                known.remove(hash);
            }
            Err(error) if error.kind() == io::ErrorKind::InvalidData => {
                if known.len() < KNOWN_MAX {
                    known.insert(*hash);
                }
                drop(known);
                if let Some(listener) = self.listener.get() {
                    listener(&error.to_string());
                }
            }
            Err(_) => {}
        }
    }

    pub(crate) fn known(&self) -> Vec<Hash> {
        locked(&self.known).iter().copied().collect()
    }

    /// Whether the last read of this body has found damage.
    pub(crate) fn is_known(&self, hash: &Hash) -> bool {
        locked(&self.known).contains(hash)
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;
    use crate::store::error::Damaged;

    fn damaged() -> io::Result<()> {
        Err(Damaged { path: "/d/file".into(), cause: "it is short".to_owned() }.into())
    }

    #[test]
    fn damage_is_told_and_known_until_the_body_is_read() {
        let (damage, told) = (Damage::default(), Arc::new(Mutex::new(Vec::new())));
        let listener = Arc::clone(&told);
        damage.listen(Box::new(move |text| locked(&listener).push(text.to_owned())));
        damage.note(&[1; 32], &damaged());
        damage.note(&[2; 32], &io::Result::<()>::Err(io::Error::other("the store has failed")));
        assert_eq!(*locked(&told), ["/d/file is damaged: it is short"]);
        assert!(damage.is_known(&[1; 32]) && !damage.is_known(&[2; 32]));
        damage.note(&[1; 32], &Ok(()));
        assert!(!damage.is_known(&[1; 32]));
    }

    #[test]
    fn only_so_many_are_remembered() {
        let damage = Damage::default();
        for number in 0..=KNOWN_MAX {
            let hash = *blake3::hash(&number.to_le_bytes()).as_bytes();
            damage.note(&hash, &damaged());
            assert_eq!(damage.is_known(&hash), number < KNOWN_MAX);
        }
    }
}
