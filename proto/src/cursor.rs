//! The cursors of `follow`, which say where a consumer resumes.
//!
//! A *cursor* is the text `CLUSTER:NAMESPACE:OBJECT:REVISION`, with the namespace percent-encoded. The client libraries
//! and the HTTP interface accept each other's cursors, and consumers store them, so the format never changes.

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
    /// It is a cursor of another cluster, as after a restore.
    OtherCluster {
        /// The id of the cursor's cluster.
        meant: String,
        /// The id of the cluster that is followed.
        present: String,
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
        format!("{}:{}:{revision}", self.cluster, self.subject)
    }

    /// The revision of a cursor.
    ///
    /// # Errors
    /// Refuses anything but a cursor of this object, up to the cluster's `newest` revision.
    pub fn revision_of(&self, cursor: &str, newest: u64) -> Result<u64, Refused> {
        let malformed = || Refused::Malformed(cursor.to_owned());
        let [meant, namespace, object, revision] = Vec::from_iter(cursor.split(':'))[..] else {
            return Err(malformed());
        };
        let is_uuid = meant.split('-').map(str::len).eq([8, 4, 4, 4, 12])
            && meant.bytes().all(|byte| matches!(byte, b'0'..=b'9' | b'a'..=b'f' | b'-'));
        let revision = revision.parse().ok().filter(|_| is_uuid).ok_or_else(malformed)?;
        if meant != self.cluster {
            let (meant, present) = (meant.to_owned(), self.cluster.clone());
            return Err(Refused::OtherCluster { meant, present });
        }
        let fits = self.subject.split_once(':') == Some((namespace, object)) && revision <= newest;
        fits.then_some(revision).ok_or_else(|| Refused::OtherObject(cursor.to_owned()))
    }
}

impl fmt::Display for Refused {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Refused::Malformed(cursor) => write!(f, "the cursor {cursor:?} is malformed"),
            Refused::OtherObject(cursor) => write!(f, "{cursor:?} is not a cursor of this object"),
            Refused::OtherCluster { meant, present } => {
                write!(f, "the cursor is of cluster {meant}, not {present}; start again without it")
            }
        }
    }
}

impl std::error::Error for Refused {}
