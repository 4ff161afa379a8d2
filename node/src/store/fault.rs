//! A store's fault: the first failed write or sync, which is remembered until the process exits.
//!
//! After a failed sync the kernel may have dropped the dirty pages, so a second sync can succeed without writing them.
//! The only safe response is to stop, and to trust only what a new process reads back.
//!
//! Invariants:
//! - Once raised, a fault never clears, and later faults do not replace its error message.
//! - A sync failure recorded in the [`sync`] module counts as a fault, even if no store has reported it yet.

use std::io;
use std::sync::{Arc, Mutex, OnceLock};

use super::{locked, sync};

/// Called once with the text of the first fault, from any thread, so that the node can stop.
pub type OnFault = Arc<dyn Fn(&str) + Send + Sync>;

type Listener = Box<dyn Fn() + Send + Sync>;

/// Records whether a write or sync has failed in the stores of one data directory. All clones share this record.
#[derive(Clone)]
pub struct Fault(Arc<Inner>);

struct Inner {
    text: OnceLock<String>,
    on_fault: OnFault,
    /// Callbacks that run after `on_fault`. The log uses one to fail the writes that wait on a hung storage engine.
    listeners: Mutex<Vec<Listener>>,
}

impl Fault {
    pub(super) fn new(on_fault: OnFault) -> Self {
        let listeners = Mutex::new(Vec::new());
        Self(Arc::new(Inner { text: OnceLock::new(), on_fault, listeners }))
    }

    /// Returns the error message of the first fault, if any. A failed sync that no store has reported also counts.
    pub fn text(&self) -> Option<String> {
        if let Some(text) = self.0.text.get() {
            return Some(text.clone());
        }
        let text = sync::failed()?;
        self.raise(&text);
        self.0.text.get().cloned()
    }

    /// Fails if any write or sync has failed. Call this before reporting a write as durable.
    pub fn check(&self) -> io::Result<()> {
        self.text().map_or(Ok(()), |text| Err(io::Error::other(text)))
    }

    /// Records `text` and notifies all listeners, unless there was an earlier fault.
    pub(super) fn raise(&self, text: &str) {
        if self.0.text.set(text.to_owned()).is_err() {
            return;
        }
        tracing::error!(
            fault = text,
            "the store has failed; this node acknowledges no more writes"
        );
        (self.0.on_fault)(text);
        for listener in locked(&self.0.listeners).iter() {
            listener();
        }
    }

    /// Records a failed `action` and returns the error to propagate.
    pub(super) fn fail(&self, action: &str, cause: &dyn std::fmt::Display) -> io::Error {
        self.raise(&format!("{action}: {cause}"));
        io::Error::other(self.text().unwrap_or_else(|| action.to_owned()))
    }

    /// Calls `listener` after a fault. The listener must not block.
    pub(super) fn listen(&self, listener: Listener) {
        locked(&self.0.listeners).push(listener);
    }
}

impl std::fmt::Debug for Fault {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_tuple("Fault").field(&self.0.text.get()).finish()
    }
}
