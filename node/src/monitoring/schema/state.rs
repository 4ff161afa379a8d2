//! Objects and their values as JSON.

use serde_json::{Value, json};

use super::{bytes, number};

/// An object. Both parts may contain a slash, so lists have them beside `object`.
pub struct Object<'a> {
    /// The object's class.
    pub class: &'a str,
    /// The object's name.
    pub name: &'a str,
}

impl Object<'_> {
    /// The object in a list of objects.
    pub fn listed(&self, id: i64) -> Value {
        json!({ "object": self.joined(), "class": self.class, "name": self.name, "id": number(id) })
    }

    /// One of the object's values.
    pub fn item(&self, key: &str, value: &[u8], mod_revision: u64) -> Value {
        json!({
            "object": self.joined(),
            "class": self.class,
            "name": self.name,
            "key": key,
            "value": bytes(value),
            "mod_revision": number(mod_revision),
        })
    }

    /// The outcome of a write. `winner` is the value that a failed condition found.
    pub fn set(&self, key: &str, written: bool, mod_revision: u64, winner: Option<&[u8]>) -> Value {
        json!({
            "object": self.joined(),
            "key": key,
            "written": written,
            "mod_revision": number(mod_revision),
            "value": winner.map(bytes),
        })
    }

    /// The outcome of a deletion.
    pub fn deleted(&self, key: &str) -> Value {
        json!({ "object": self.joined(), "key": key, "deleted": true })
    }

    fn joined(&self) -> String {
        format!("{}/{}", self.class, self.name)
    }
}
