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

/// The outcome of a commit that was written. Only one with adds has the member `sums`.
pub fn committed(sums: &[i64]) -> Value {
    let mut outcome = json!({ "committed": true });
    if !sums.is_empty() {
        outcome["sums"] = sums.iter().map(number).collect();
    }
    outcome
}

impl Object<'_> {
    /// The object in a list of objects.
    pub fn listed(&self, id: i64) -> Value {
        json!({ "object": self.joined(), "class": self.class, "name": self.name, "id": number(id) })
    }

    /// One of the object's values. Only one with a lifetime has the member `remaining_ms`.
    pub fn item(
        &self,
        key: &str,
        value: &[u8],
        mod_revision: u64,
        remaining_ms: Option<u64>,
    ) -> Value {
        let mut item = json!({
            "object": self.joined(),
            "class": self.class,
            "name": self.name,
            "key": key,
            "value": bytes(value),
            "mod_revision": number(mod_revision),
        });
        if let Some(remaining_ms) = remaining_ms {
            item["remaining_ms"] = remaining_ms.into();
        }
        item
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

    /// The outcome of a delete by prefix.
    pub fn deleted_prefix(&self, prefix: &str, deleted: u64) -> Value {
        json!({ "object": self.joined(), "prefix": prefix, "deleted": number(deleted) })
    }

    /// An expectation that failed. `step` is its position from 0, and `mod_revision` is 0 for an absent value.
    pub fn failed(&self, step: u32, key: &str, mod_revision: u64) -> Value {
        json!({
            "step": step,
            "object": self.joined(),
            "class": self.class,
            "name": self.name,
            "key": key,
            "mod_revision": (mod_revision > 0).then(|| number(mod_revision)),
        })
    }

    fn joined(&self) -> String {
        format!("{}/{}", self.class, self.name)
    }
}
