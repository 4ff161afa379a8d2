//! Inspects a state: describes rows for humans, and checks that all rows are consistent.
//!
//! This module is for tests and offline tools. A node does not need it to apply entries.

use crate::apply::connectors::ROWS;
use crate::apply::successor;
use crate::base::digest::Digest;
use crate::base::fault::{Fault, spell_key};
use crate::base::header::{self, Header};
use crate::base::rows::State;
use crate::base::{chunks, level, table};

/// Describes a row, or the row's removal if `value` is `None`. The format is not stable.
///
/// Returns a `Fault` if the row cannot be decoded.
pub fn describe(key: &[u8], value: Option<&[u8]>) -> Result<String, Fault> {
    if *key == header::KEY {
        return value.map_or(Ok("header removed".to_owned()), |value| {
            Header::decode(value).map(|header| format!("{header:?}"))
        });
    }
    table::describe(key, value)
        .or_else(|| successor::describe(key, value))
        .or_else(|| ROWS.iter().find_map(|rows| (rows.describe)(key, value)))
        .unwrap_or_else(|| Ok(format!("row {} of no known table", spell_key(key))))
}

impl State {
    /// Reads every row and returns the violated invariants, if any.
    ///
    /// Takes time proportional to the size of the state. Faults if a row cannot be read at all.
    pub fn audit(&self) -> Result<Vec<String>, Fault> {
        let (view, revision) = (self.view(), self.header().revision);
        let mut broken = Vec::new();
        let (mut digest, mut bytes) = (Digest::default(), 0);
        for (key, value) in self.rows() {
            describe(key, Some(value))?;
            digest.add(key, value);
            bytes += (key.len() + value.len()) as u64 + chunks::body_bytes(key, value)?;
        }
        if digest != self.header().digest || bytes != self.bytes() {
            broken.push(format!("{bytes} bytes of rows and bodies with digest {digest}"));
        }
        if self.usage != self.measure() {
            broken.push(format!("the rows do not have the usage {:?}", self.usage));
        }
        level::audit(view, self.header().level, &mut broken)?;
        ROWS.iter().try_for_each(|rows| (rows.audit)(view, revision, &mut broken))?;
        Ok(broken)
    }
}
