//! Removes objects, change sources, masters and namespaces.
//!
//! The cluster never issues a removed id again. A write or a read of values with it is refused as not found, and a
//! watch that names it ends with that refusal. The name gets a new id when it is next used.

use holdfast_proto::v1 as proto;

use super::state::listing::Object;
use crate::base::Error;
use crate::engine::{Client, numbered};

/// Removal in one namespace. See [`Client::removal`](crate::Client::removal).
///
/// All calls work in a full cluster.
#[derive(Debug, Clone)]
pub struct Removal {
    client: Client,
}

impl Client {
    /// Returns the API that removes objects, change sources, masters and namespaces.
    #[must_use]
    pub fn removal(&self) -> Removal {
        Removal { client: self.clone() }
    }
}

impl Removal {
    /// Removes an object with all its values. Watchers see each value deleted.
    ///
    /// # Errors
    /// The common write errors (see `Client`). Refused as `UNKNOWN_OBJECT` if the object does not exist, and as
    /// `MASTER_ALIVE` while a master of the namespace has a live lease.
    pub async fn remove_object(&self, object: i64) -> Result<(), Error> {
        self.client.write(self.object_request(object)).await.map(drop)
    }

    /// Like [`Removal::remove_object`], but also while a master lives.
    ///
    /// # Errors
    /// The common write errors (see `Client`). Refused as `UNKNOWN_OBJECT` if the object does not exist.
    pub async fn force_remove_object(&self, object: i64) -> Result<(), Error> {
        let request = proto::RemoveObjectRequest { force: true, ..self.object_request(object) };
        self.client.write(request).await.map(drop)
    }

    /// Removes a change source. The other members of its group keep their owner.
    ///
    /// # Errors
    /// The common write errors (see `Client`). Refused as `UNKNOWN_CHANGE_SOURCE` if it does not exist, and as `IN_USE`
    /// while a live or withheld lease owns or awaits it.
    pub async fn remove_change_source(&self, change_source: i64) -> Result<(), Error> {
        let (namespace, changesource_id) = (self.client.namespace().to_owned(), change_source);
        let request =
            proto::RemoveChangeSourceRequest { context: None, namespace, changesource_id };
        self.client.write(request).await.map(drop)
    }

    /// Removes a master. Change sources that it owns without a lease become free.
    ///
    /// # Errors
    /// The common write errors (see `Client`). Refused as `UNKNOWN_MASTER` if it does not exist, and as `IN_USE` while
    /// it has a live or withheld lease.
    pub async fn remove_master(&self, master: i64) -> Result<(), Error> {
        let namespace = self.client.namespace().to_owned();
        let request = proto::RemoveMasterRequest { context: None, namespace, master_id: master };
        self.client.write(request).await.map(drop)
    }

    /// Begins to remove everything in the namespace `name`, whichever namespace this client uses. Returns whether
    /// nothing is left. Otherwise the cluster finishes alone, and refuses writes there as `BEING_REMOVED` until then;
    /// [`Cluster::namespace`](crate::Cluster::namespace) shows what is left. Needs the admin's role.
    ///
    /// # Errors
    /// The common write errors (see `Client`). Refused as `IN_USE` while the namespace has a live or withheld lease,
    /// and as `NAME_EMPTY` if `name` is empty.
    pub async fn remove_namespace(&self, name: &str) -> Result<bool, Error> {
        let request = proto::RemoveNamespaceRequest { context: None, namespace: name.to_owned() };
        Ok(self.client.with_unchecked_namespace().write(request).await?.is_complete)
    }

    /// Lists the removed objects whose events a watch from this revision can still get, by id. To know the name behind
    /// every event, open the watch, call [`State::list_objects`](crate::State::list_objects), and then this.
    ///
    /// # Errors
    /// The common read errors (see `Client`); [`Error::Unavailable`] also if no node has the changes from that revision
    /// on.
    pub async fn list_removed_objects(&self, from_revision: u64) -> Result<Vec<Object>, Error> {
        let mut objects: Vec<Object> = Vec::new();
        loop {
            let namespace = self.client.namespace().to_owned();
            let after_object_id = objects.last().map_or(0, |last| last.id);
            let request =
                proto::ListRemovedObjectsRequest { namespace, from_revision, after_object_id };
            let page = self.client.read(request).await?;
            let is_last = !page.more || page.objects.is_empty();
            objects.extend(page.objects.into_iter().map(|it| Object {
                id: it.object_id,
                name: it.name,
                class_name: it.class_name,
            }));
            if is_last {
                return Ok(objects);
            }
        }
    }

    fn object_request(&self, object_id: i64) -> proto::RemoveObjectRequest {
        let namespace = self.client.namespace().to_owned();
        proto::RemoveObjectRequest {
            context: None,
            namespace,
            object_id,
            force: false,
            ..Default::default()
        }
    }
}

numbered! {
    RemoveObjectRequest { object_id: Object }
    RemoveObjectResponse {}
    RemoveChangeSourceRequest { changesource_id: ChangeSource }
    RemoveChangeSourceResponse {}
    RemoveMasterRequest { master_id: Master }
    RemoveMasterResponse {}
    RemoveNamespaceRequest {}
    RemoveNamespaceResponse {}
    ListRemovedObjectsRequest { after_object_id: Object }
    ListRemovedObjectsResponse { ; objects }
}
