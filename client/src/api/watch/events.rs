//! The filters and events of a watch, and their conversion to and from protobuf messages.

use holdfast_proto::v1 as proto;

use crate::engine::{Field as _, Numbered, Sort, numbered};

/// Selects the changes that a watch reports.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum WatchFilter {
    /// Values whose names start with a prefix, in one object or all objects. An empty prefix also matches the creation
    /// of objects.
    State {
        /// The object; `None` for all objects.
        object: Option<i64>,
        /// The prefix; empty for all names.
        name_prefix: String,
    },
    /// Changes to the master with this id, or to any master if `None`.
    Master(Option<i64>),
    /// Changes to the change source with this id, or to any change source if `None`.
    ChangeSource(Option<i64>),
    /// Changes to the stored object with this id, or to any stored object if `None`.
    StoredObject(Option<u64>),
    /// STM variables whose encoded keys start with these bytes. An empty prefix matches all variables.
    Variable(Vec<u8>),
}

/// A change, and the revision that made it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Change {
    /// The revision of the change. Changes that were made in one atomic step have the same revision.
    pub revision: u64,
    /// What changed.
    pub event: Event,
}

/// What changed, and its new value.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Event {
    /// An object was created.
    ObjectCreated {
        /// The object's id.
        object: i64,
        /// The name.
        name: String,
        /// The object's class.
        class_name: String,
    },
    /// A value was written.
    StatePut {
        /// The id of the object that the value belongs to.
        object: i64,
        /// The value's name.
        name: String,
        /// The value, byte for byte as it was written.
        value: Vec<u8>,
    },
    /// A value was deleted.
    StateDeleted {
        /// The id of the object that the value belonged to.
        object: i64,
        /// The value's name.
        name: String,
    },
    /// A caller got the exclusive right to create a missing value, or that right has ended.
    CreatorChanged {
        /// The id of the object in which the value is to be created.
        object: i64,
        /// The value's name.
        name: String,
        /// The token of the caller that now has the right to create; `None` if no caller has the right.
        token: Option<u64>,
    },
    /// A master was created or changed.
    Master {
        /// The master's id.
        id: i64,
        /// The name.
        name: String,
        /// Whether the master is active.
        active: bool,
        /// The master's lease, if any.
        lease: Option<u64>,
        /// Number of change sources that the master owns.
        claims: u32,
    },
    /// A change source was created or changed.
    ChangeSource {
        /// The change source's id.
        id: i64,
        /// The name.
        name: String,
        /// The id of the owner and the token of the claim; `None` if the change source is free.
        owner: Option<(i64, u64)>,
        /// The change source's group.
        group: Option<String>,
    },
    /// A stored object was written or removed.
    StoredObject {
        /// The object's id.
        id: u64,
        /// The object's class; empty if the object was removed.
        class_name: String,
        /// The revision that made the object visible, which may be slightly earlier than the revision of the change.
        /// `None` if the object was removed.
        mod_revision: Option<u64>,
    },
    /// An STM variable was written or deleted.
    Variable {
        /// The variable's encoded key.
        key: Vec<u8>,
        /// The version, which is the number of writes since the variable was created. `None` after a deletion.
        version: Option<u64>,
    },
}

pub(in crate::api) fn filter(filter: &WatchFilter) -> proto::WatchFilter {
    use proto::watch_filter::What;
    let what = match filter {
        WatchFilter::State { object, name_prefix } => What::State(proto::StateFilter {
            object_id: object.unwrap_or(0),
            name_prefix: name_prefix.clone(),
        }),
        WatchFilter::Master(id) => {
            What::Masters(proto::MasterFilter { master_id: id.unwrap_or(0) })
        }
        WatchFilter::ChangeSource(id) => {
            What::Changesources(proto::ChangeSourceFilter { changesource_id: id.unwrap_or(0) })
        }
        WatchFilter::StoredObject(id) => {
            What::StoredObjects(proto::StoredObjectFilter { object_id: id.unwrap_or(0) })
        }
        WatchFilter::Variable(key_prefix) => {
            What::Variables(proto::VariableFilter { key_prefix: key_prefix.clone() })
        }
    };
    proto::WatchFilter { what: Some(what) }
}

/// Converts an event. Returns `None` for unknown kinds and for lock events, which `locks::watch` delivers.
pub(in crate::api) fn change(event: proto::WatchEvent) -> Option<Change> {
    use proto::watch_event::Event as Wire;
    let revision = event.revision;
    let event = match event.event? {
        Wire::ObjectCreated(proto::ObjectCreated { object_id: object, name, class_name }) => {
            Event::ObjectCreated { object, name, class_name }
        }
        Wire::StatePut(proto::StatePut { object_id: object, name, value }) => {
            Event::StatePut { object, name, value }
        }
        Wire::StateDeleted(proto::StateDeleted { object_id: object, name }) => {
            Event::StateDeleted { object, name }
        }
        Wire::CreatorChanged(proto::CreatorChanged { object_id: object, name, token }) => {
            Event::CreatorChanged { object, name, token: (token != 0).then_some(token) }
        }
        Wire::MasterChanged(master) => {
            let proto::MasterChanged { master_id: id, name, active, lease_id, claims } = master;
            Event::Master { id, name, active, lease: (lease_id != 0).then_some(lease_id), claims }
        }
        Wire::ChangesourceChanged(source) => {
            let proto::ChangeSourceChanged { changesource_id: id, name, master_id, token, group } =
                source;
            let owner = (token != 0).then_some((master_id, token));
            Event::ChangeSource { id, name, owner, group: Some(group).filter(|g| !g.is_empty()) }
        }
        Wire::StoredObjectChanged(object) => {
            let proto::StoredObjectChanged { object_id: id, class_name, mod_revision } = object;
            let mod_revision = (mod_revision != 0).then_some(mod_revision);
            Event::StoredObject { id, class_name, mod_revision }
        }
        Wire::VariableChanged(proto::VariableChanged { key, version }) => {
            Event::Variable { key, version: (version != 0).then_some(version) }
        }
        Wire::LockChanged(_) | Wire::MoveChanged(_) | Wire::ObjectDropped(_) => return None,
    };
    Some(Change { revision, event })
}

numbered! {
    WatchRequest { ; filters }
    WatchFilter { ; what }
    WatchResponse { ; events }
    WatchEvent { revision: Revision; event }
}

impl Numbered for proto::watch_filter::What {
    fn numbers(&self, each: &mut dyn FnMut(Sort, u64, u64)) {
        match self {
            Self::State(state) => state.object_id.each(Sort::Object, each),
            Self::Masters(master) => master.master_id.each(Sort::Master, each),
            Self::Changesources(source) => source.changesource_id.each(Sort::ChangeSource, each),
            Self::StoredObjects(object) => object.object_id.each(Sort::StoredObject, each),
            Self::Locks(lock) => lock.lease_id.each(Sort::Lease, each),
            Self::Variables(_) | Self::Moves(_) | Self::Objects(_) => {}
        }
    }
}

impl Numbered for proto::watch_event::Event {
    fn numbers(&self, each: &mut dyn FnMut(Sort, u64, u64)) {
        match self {
            Self::ObjectCreated(object) => object.object_id.each(Sort::Object, each),
            Self::StatePut(put) => put.object_id.each(Sort::Object, each),
            Self::StateDeleted(deleted) => deleted.object_id.each(Sort::Object, each),
            Self::CreatorChanged(changed) => changed.object_id.each(Sort::Object, each),
            Self::MasterChanged(master) => {
                master.master_id.each(Sort::Master, each);
                master.lease_id.each(Sort::Lease, each);
            }
            Self::ChangesourceChanged(source) => {
                source.changesource_id.each(Sort::ChangeSource, each);
                source.master_id.each(Sort::Master, each);
            }
            Self::StoredObjectChanged(object) => object.object_id.each(Sort::StoredObject, each),
            Self::VariableChanged(_) | Self::MoveChanged(_) | Self::ObjectDropped(_) => {}
            Self::LockChanged(lock) => lock.lease_id.each(Sort::Lease, each),
        }
    }
}
