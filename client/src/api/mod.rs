//! One facade for each service of the cluster, with the types of its arguments and results.
//!
//! The methods here only send calls to the cluster. The `lease` module adds those that renew leases in the background.

mod backups;
mod change_sources;
mod cluster;
mod contests;
mod fence;
mod follow;
mod instance;
mod locks;
mod masters;
mod mirror;
mod moves;
mod removal;
mod state;
mod trust;
mod watch;

pub use backups::{Backup, BackupPart, Backups};
pub use change_sources::{Awaited, ChangeSource, ChangeSources, Claimant, Claimed};
pub use cluster::{Cluster, JoinRequest, Joined, Member, Members, NodeStatus, Role};
pub use contests::{Contender, Contest};
pub use fence::{AnyFence, Fence, LockFence};
pub use follow::{Batch, Follower};
pub use instance::{Instance, InstanceError, Origin};
pub use locks::usage::{LockUse, LockUser, Requester};
pub use locks::watch::{LockChange, LockWatch};
pub use locks::{Grant, Lock, LockHolder, LockOptions, Locks, Slots};
pub(crate) use masters::WithLock;
pub use masters::{HeldBy, Lease, Master, Masters, OpenedLease, Renewal};
pub use mirror::snapshot::Snapshot;
pub use mirror::{Mirror, MirrorChanges, MirrorOptions};
pub use moves::{Move, MoveStage};
pub use removal::Removal;
pub(crate) use state::ROUNDS_AT_ONCE;
pub use state::commit::{Committed, FailedExpectation, Step};
pub use state::json_object::{JsonError, JsonItem, JsonObject};
pub use state::listing::{Object, Page};
pub use state::transfer::{Export, Row};
pub(crate) use state::turn_end::TurnEnd;
pub use state::{Created, Deleted, State, StateItem, Value, Written};
pub use trust::Trust;
pub use watch::events::{Change, Event, WatchFilter};
pub use watch::{Watch, WatchOptions};
