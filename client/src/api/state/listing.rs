//! Listings of objects and their values, page by page.

use holdfast_proto::v1 as proto;

use super::{State, StateItem};
use crate::base::Error;

/// A named object, which holds key/value pairs.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Object {
    /// The object's id, which is positive and never reused.
    pub id: i64,
    /// The object's name, unique within its class.
    pub name: String,
    /// The object's class.
    pub class_name: String,
}

/// One page of a listing.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Page<T> {
    /// Up to 1,000 items, in order.
    pub items: Vec<T>,
    /// Whether more items follow.
    pub more: bool,
    /// The revision at which the page was read. To miss no change, watch from the revision after the first page's.
    pub revision: u64,
}

impl State {
    /// Lists all objects of the namespace, ordered by id. Each page is a separate linearizable read, so later pages may
    /// include changes made during the listing.
    ///
    /// # Errors
    /// The common read errors (see `Client`).
    pub async fn list_objects(&self) -> Result<Vec<Object>, Error> {
        let mut objects = Vec::new();
        loop {
            let after = objects.last().map_or(0, |object: &Object| object.id);
            let page = self.list_objects_page(after, 0).await?;
            let is_last = !page.more || page.items.is_empty();
            objects.extend(page.items);
            if is_last {
                return Ok(objects);
            }
        }
    }

    /// Returns one page of the objects with an id above `after` (0 for the first page). `limit` is 1 to
    /// 1,000; 0 means 1,000. Linearizable.
    ///
    /// # Errors
    /// The common read errors (see `Client`).
    pub async fn list_objects_page(&self, after: i64, limit: u32) -> Result<Page<Object>, Error> {
        let request = proto::ListObjectsRequest {
            read: self.client.read_options(),
            namespace: self.namespace(),
            after_object_id: after,
            limit,
        };
        let response = self.client.read(request).await?;
        let items = response.objects.into_iter().map(|object| Object {
            id: object.object_id,
            name: object.name,
            class_name: object.class_name,
        });
        Ok(Page {
            items: items.collect(),
            more: response.more,
            revision: response.header.map_or(0, |header| header.revision),
        })
    }

    /// Lists all key/value pairs of an object, ordered by name. Each page is a separate linearizable read, so later
    /// pages may include changes made during the listing.
    ///
    /// # Errors
    /// The common read errors (see `Client`). Refused as `UNKNOWN_OBJECT` if the object does not exist.
    pub async fn list(&self, object: i64) -> Result<Vec<StateItem>, Error> {
        self.list_prefix(object, "").await
    }

    /// Like [`State::list`], for the keys that begin with `prefix`.
    ///
    /// # Errors
    /// The same errors as [`State::list`]. A node that is too old for a prefix refuses it as `UPGRADE_PENDING`.
    pub async fn list_prefix(&self, object: i64, prefix: &str) -> Result<Vec<StateItem>, Error> {
        let mut items: Vec<StateItem> = Vec::new();
        loop {
            let after = items.last().map_or("", |item| &item.name);
            let page = self.list_prefix_page(object, prefix, after, 0).await?;
            let is_last = !page.more || page.items.is_empty();
            items.extend(page.items);
            if is_last {
                return Ok(items);
            }
        }
    }

    /// Returns one page of an object's key/value pairs with names after `after` (empty for the first page).
    /// `limit` is 1 to 1,000; 0 means 1,000. A page also ends after 1 MiB of values. Linearizable.
    ///
    /// # Errors
    /// The same errors as [`State::list`].
    pub async fn list_page(
        &self,
        object: i64,
        after: &str,
        limit: u32,
    ) -> Result<Page<StateItem>, Error> {
        self.list_prefix_page(object, "", after, limit).await
    }

    /// Like [`State::list_page`], for the keys that begin with `prefix`.
    ///
    /// # Errors
    /// The same errors as [`State::list_prefix`].
    pub async fn list_prefix_page(
        &self,
        object: i64,
        prefix: &str,
        after: &str,
        limit: u32,
    ) -> Result<Page<StateItem>, Error> {
        let request = proto::ListStateRequest {
            read: self.client.read_options(),
            namespace: self.namespace(),
            object_id: object,
            after_name: after.to_owned(),
            limit,
            prefix: prefix.to_owned(),
            with_predecessors: false,
        };
        let response = self.client.read(request).await?;
        Ok(Page {
            items: response.items.into_iter().map(StateItem::from).collect(),
            more: response.more,
            revision: response.header.map_or(0, |header| header.revision),
        })
    }
}
