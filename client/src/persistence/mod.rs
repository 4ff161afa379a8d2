//! Object stores, with the same API for a cluster and for a directory of files.
//!
//! ```no_run
//! # async fn example() -> Result<(), holdfast_client::persistence::Error> {
//! use holdfast_client::persistence::{Object, make_store};
//!
//! let store = make_store("holdfast://127.0.0.1:7480,127.0.0.1:7490/jobs")?;
//! let id = store.save(&Object::new("Job", b"sleep 1".to_vec())).await?;
//! let job = store.load(id).await?;
//! assert_eq!(job.root().body, b"sleep 1");
//! # Ok(()) }
//! ```
//!
//! # The model
//! A [`Store`] keeps objects under ids that it assigns and never reuses. An object ([`Persistable`]) has a class,
//! searchable metadata, a body of bytes, and references to other objects, which are stored separately. A save stores an
//! object with all objects that it refers to, and a load returns them as a [`Tree`].
//!
//! # Invariants
//! - A save of any size is atomic: no reader sees a partial save. Everything is encoded and checked before anything is
//!   sent or written.
//! - An id is assigned only once, even after a remove, a restart, a fork or a restore from a copy.
//! - Failure to reach the store is never reported as a missing object ([`Error::is_load_error`]).
//!
//! # Where things are
//! - `store`: the API.
//! - `persistable`: the trait for storable objects.
//! - `family`, `tree`: an object and its children, during a save and during a load.
//! - `record`: how an object is represented in a store.
//! - `id`, `id_blocks`, `per_process`: object ids, and caches of reserved ids that are private to each process.
//! - `uri`, `registry`: finding the store for a URI.
//! - `cluster`, `file`: the two kinds of store.
//!
//! Not included: encoding of objects, which is up to the caller, and garbage collection of unreferenced objects.

mod cluster;
mod error;
mod family;
mod file;
mod id;
mod id_blocks;
mod per_process;
mod persistable;
mod record;
mod registry;
mod store;
mod tree;
mod uri;

pub use cluster::{ClusterStore, Progress};
pub use error::Error;
pub use file::FilesystemStore;
pub use id::{BadId, Id};
pub use persistable::{EncodeError, Identity, Object, Persistable};
pub use registry::{Constructor, make_store, register};
pub use store::{Filter, Listed, Store};
pub use tree::{Stored, Tree};
pub use uri::Uri;
