//! Defines `Image`, the snapshot type given to Raft: a state, and the location of its stored objects' bodies.
//!
//! An image shares its rows with the state that it was taken from, and does not copy bodies. The bodies of a local
//! image stay in this node's store, which keeps them as long as the image exists. When an image comes from another
//! node, its bodies are written to a new state database (`Building`) as they arrive.

use std::io;
use std::sync::{Arc, Mutex};

use holdfast_machine::{State, objects};

use crate::raft::types::TypeConfig;
use crate::runtime::{self, locked};
use crate::store::{Building, Pin, StateStore};

/// An image, with the last log id and the membership that it covers.
pub(crate) type Snapshot = openraft::type_config::alias::SnapshotOf<TypeConfig, Image>;

/// A snapshot; see the module docs. Cheap to clone.
#[derive(Clone)]
pub(crate) struct Image {
    state: State,
    bodies: Bodies,
    /// How the work of sending or installing it competes with other work.
    pub(crate) priority: Priority,
}

#[derive(Clone)]
enum Bodies {
    Kept {
        store: StateStore,
        /// The pin is never read. Holding it keeps the bodies from being deleted.
        _pin: Arc<Pin>,
    },
    /// The bodies received from another node. Installing the image takes them out and leaves `None`.
    Arrived(Arc<Mutex<Option<Building>>>),
}

/// The priority of a snapshot's threads.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Priority {
    /// The cluster writes without the receiver, and should not be slowed.
    Low,
    /// The quorum may be waiting for the receiver.
    Normal,
}

impl Priority {
    /// Runs long work off the runtime's threads.
    pub(crate) async fn run<T: Send + 'static>(
        self,
        work: impl FnOnce() -> io::Result<T> + Send + 'static,
    ) -> io::Result<T> {
        match self {
            Priority::Low => runtime::background(work).await,
            Priority::Normal => runtime::blocking(work).await,
        }
    }
}

fn damaged(what: impl std::fmt::Display) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, format!("snapshot: {what}"))
}

impl Image {
    /// Creates the image of a local state. The pin keeps the state's bodies from being deleted.
    pub(crate) fn kept(state: State, store: StateStore, pin: Pin) -> Image {
        Image {
            state,
            bodies: Bodies::Kept { store, _pin: Arc::new(pin) },
            priority: Priority::Low,
        }
    }

    /// Creates the image of a received state. Fails if `building` lacks a body of that state, or has an extra body.
    pub(crate) fn arrived(
        state: State,
        building: Building,
        priority: Priority,
    ) -> io::Result<Image> {
        let mut named = objects::chunks(&state).map(|chunk| chunk.map(|(hash, _)| hash.0));
        for arrived in building.bodies() {
            match named.next().transpose().map_err(damaged)? {
                Some(hash) if hash == *arrived => {}
                Some(_) | None => {
                    return Err(damaged("its bodies differ from those named by its rows"));
                }
            }
        }
        if named.next().is_some() {
            return Err(damaged("a body named by its rows is missing"));
        }
        drop(named);
        Ok(Image { state, bodies: Bodies::Arrived(Arc::new(Mutex::new(Some(building)))), priority })
    }

    pub(crate) fn state(&self) -> &State {
        &self.state
    }

    /// Calls `each` with every body that the state refers to, in hash order. Blocks for disk IO.
    pub(crate) fn for_each_body<E: From<io::Error>>(
        &self,
        mut each: impl FnMut(Arc<[u8]>) -> Result<(), E>,
    ) -> Result<(), E> {
        let Bodies::Kept { store, .. } = &self.bodies else {
            return Err(damaged("it was received to be installed, not to be sent on").into());
        };
        for chunk in objects::chunks(&self.state) {
            let (hash, _) = chunk.map_err(damaged)?;
            each(store.body(&hash.0)?)?;
        }
        Ok(())
    }

    /// Returns the state, and the `Building` that holds the state's bodies. Blocks for disk IO.
    pub(crate) fn into_building(self, own: &StateStore) -> io::Result<(State, Building)> {
        if let Bodies::Arrived(building) = &self.bodies {
            let building =
                locked(building).take().ok_or_else(|| damaged("it is already installed"))?;
            return Ok((self.state, building));
        }
        let mut building = own.build()?;
        self.for_each_body(|bytes| building.put_body(&bytes).map(drop))?;
        Ok((self.state, building))
    }
}
