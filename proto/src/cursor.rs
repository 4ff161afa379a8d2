//! The cursors of `follow`, which say where a consumer resumes.
//!
//! A *cursor* is the text `CLUSTER:NAMESPACE:OBJECT:REVISION`, with the namespace percent-encoded. The client libraries
//! and the HTTP interface accept each other's cursors, and consumers store them, so the format never changes.
//!
//! A restore, a recovery or a fork gives a cluster a new id, but its values keep their revisions. So a cursor of such a
//! *predecessor* is still right, up to the last revision that the new cluster has taken over.
//!
//! An import can bring a removed object back under its id, but gives all its values new revisions. A cursor from before
//! that would get every value again, so it is refused.

use core::fmt::NumBuffer;
use std::collections::BTreeMap;
use std::fmt;

/// Makes and checks the cursors of one object.
#[derive(Debug, Clone)]
pub struct Cursors {
    cluster: String,
    /// The namespace and the object, as a cursor names them.
    subject: String,
}

/// Why a cursor is refused.
#[derive(Debug, PartialEq, Eq)]
pub enum Refused {
    /// The text is not a cursor.
    Malformed(String),
    /// It is a cursor of another object, or of a revision that the cluster has not reached.
    OtherObject(String),
    /// It is older than the revision that created or imported the object.
    BeforeCreation {
        /// That revision.
        created: u64,
    },
    /// It is a cursor of another cluster, or of a predecessor's object that this cluster never had.
    OtherCluster {
        /// The id of the cursor's cluster.
        meant: String,
        /// The id of the cluster that is followed.
        present: String,
    },
    /// It is a cursor of a predecessor, and has seen writes that this cluster lacks.
    Ahead {
        /// The id of the cursor's cluster.
        meant: String,
        /// The id of the cluster that is followed.
        present: String,
        /// The cursor of the predecessor's last revision that this cluster has.
        restored: String,
    },
}

impl Cursors {
    /// The cursors of the object with this id, in the cluster with this id.
    pub fn new(cluster: &str, namespace: &str, object: i64) -> Cursors {
        let escape = |byte: u8| match byte.is_ascii_alphanumeric() || b"-._~".contains(&byte) {
            true => char::from(byte).to_string(),
            false => format!("%{byte:02X}"),
        };
        let namespace: String = namespace.bytes().map(escape).collect();
        Cursors { cluster: cluster.to_owned(), subject: format!("{namespace}:{object}") }
    }

    /// The cursor of the batch with this revision.
    pub fn at(&self, revision: u64) -> String {
        [&self.cluster, &self.subject, revision.format_into(&mut NumBuffer::new())].join(":")
    }

    /// The revision of a cursor. `predecessors` has the last revision of each predecessor, by its id.
    ///
    /// # Errors
    /// Refuses anything but a cursor of this object, from the revision that `created` it up to the cluster's `newest`
    /// revision or a predecessor's last one.
    pub fn revision_of(
        &self,
        cursor: &str,
        created: u64,
        newest: u64,
        predecessors: &BTreeMap<String, u64>,
    ) -> Result<u64, Refused> {
        let malformed = || Refused::Malformed(cursor.to_owned());
        let [meant, namespace, object, revision] = Vec::from_iter(cursor.split(':'))[..] else {
            return Err(malformed());
        };
        let is_uuid = meant.split('-').map(str::len).eq([8, 4, 4, 4, 12])
            && meant.bytes().all(|byte| matches!(byte, b'0'..=b'9' | b'a'..=b'f' | b'-'));
        let revision = revision.parse().ok().filter(|_| is_uuid).ok_or_else(malformed)?;
        let is_of_object = self.subject.split_once(':') == Some((namespace, object));
        let last = predecessors.get(meant);
        if meant != self.cluster && last.is_none_or(|last| revision > *last) {
            let (meant, present) = (meant.to_owned(), self.cluster.clone());
            return Err(match last.filter(|_| is_of_object) {
                Some(last) if *last < created => Refused::BeforeCreation { created },
                Some(last) => Refused::Ahead { meant, present, restored: self.at(*last) },
                None => Refused::OtherCluster { meant, present },
            });
        }
        if !is_of_object || revision > newest {
            return Err(Refused::OtherObject(cursor.to_owned()));
        }
        (revision >= created).then_some(revision).ok_or(Refused::BeforeCreation { created })
    }
}

impl fmt::Display for Refused {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Refused::Malformed(cursor) => write!(f, "the cursor {cursor:?} is malformed"),
            Refused::OtherObject(cursor) => write!(f, "{cursor:?} is not a cursor of this object"),
            Refused::BeforeCreation { created } => write!(
                f,
                "the cursor is older than its object, which revision {created} has created or \
                 imported; starting again without it repeats every value"
            ),
            Refused::OtherCluster { meant, present } => {
                write!(f, "the cursor is of cluster {meant}, not {present}; start again without it")
            }
            Refused::Ahead { meant, restored, .. } => write!(
                f,
                "the cursor has seen writes of cluster {meant} that a restore, a recovery or a fork \
                 has left out; resume after {restored}, but a mirror must start again"
            ),
        }
    }
}

impl std::error::Error for Refused {}
