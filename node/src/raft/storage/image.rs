//! Defines `Image`, the snapshot type given to Raft: a state, and the location of its stored objects' bodies.
//!
//! An image shares its rows with the state that it was taken from, and does not copy bodies. The bodies of a local
//! image stay in this node's store, which keeps them as long as the image exists. When an image comes from another
//! node, its bodies are written to a new state database (`Building`) as they arrive.

use std::io;
use std::sync::{Arc, Mutex};

use holdfast_machine::{State, objects};

use crate::runtime::locked;
use crate::store::{Building, Pin, StateStore};

/// sled's overhead per row, in bytes.
const ROW_BYTES: u64 = 16;
/// The disk space of a new database is at most this factor times the size of its rows and bodies.
const FRESH_TIMES: u64 = 3;

/// Upper limit on the disk space of a new generation that holds `rows` rows with a total size of `bytes`.
pub(crate) fn fresh_bytes(bytes: u64, rows: usize) -> u64 {
    FRESH_TIMES * (bytes + rows as u64 * ROW_BYTES)
}

/// A snapshot; see the module docs. Cheap to clone.
#[derive(Clone)]
pub(crate) struct Image {
    state: State,
    bodies: Bodies,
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

fn damaged(what: impl std::fmt::Display) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, format!("snapshot: {what}"))
}

impl Image {
    /// Creates the image of a local state. The pin keeps the state's bodies from being deleted.
    pub(crate) fn kept(state: State, store: StateStore, pin: Pin) -> Image {
        Image { state, bodies: Bodies::Kept { store, _pin: Arc::new(pin) } }
    }

    /// Creates the image of a received state. Fails if `building` lacks a body of that state, or has an extra body.
    pub(crate) fn arrived(state: State, building: Building) -> io::Result<Image> {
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
        Ok(Image { state, bodies: Bodies::Arrived(Arc::new(Mutex::new(Some(building)))) })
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
