//! Locking a std mutex.

use std::sync::{Mutex, MutexGuard, PoisonError};

/// Ignores poisoning: no code under this crate's locks panics half-way through a change.
pub(crate) fn locked<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
