//! Tracks the bodies that are damaged on disk.
//!
//! Such damage affects only this node's copy of one body. Reads of that body are refused, and everything else
//! continues. The damage is not a [`Fault`](crate::store::Fault), because a fault would stop the node at each read,
//! even after a restart. Listeners are notified, so that the node can raise an alarm.
//!
//! Damage is found only when a body is read, and is forgotten at a restart.

use std::collections::BTreeSet;
use std::io;
use std::path::Path;
use std::sync::{Mutex, OnceLock};

use super::bodies::Hash;
use crate::store::{StoreError, locked, panics};

/// Maximum number of damaged bodies to remember. If more are damaged, the whole disk is suspect.
const KNOWN_MAX: usize = 4096;

/// Runs `load`, which opens the databases in `path`. If sled panics on damaged data, returns an error instead.
pub(crate) fn loading<T>(
    path: &Path,
    load: impl FnOnce() -> Result<T, StoreError>,
) -> Result<T, StoreError> {
    panics::catch(load).unwrap_or_else(|text| {
        let cause = format!("reading it has panicked: {text}");
        Err(StoreError::Corrupt { path: path.to_owned(), cause })
    })
}

type Listener = Box<dyn Fn(&str) + Send + Sync>;

/// The damaged bodies found since startup.
#[derive(Default)]
pub(crate) struct Damage {
    known: Mutex<BTreeSet<Hash>>,
    listener: OnceLock<Listener>,
}

impl Damage {
    /// Calls `listener` with a description of each damage found from now on. Only the first listener is kept.
    pub(crate) fn listen(&self, listener: Listener) {
        // Ignore the error, which only means that a listener is already set.
        let _ = self.listener.set(listener);
    }

    /// Marks body `hash` as damaged if `read` found damage, and clears that mark if `read` succeeded.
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
