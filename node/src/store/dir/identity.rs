//! IDENTITY: the node and cluster that a data directory belongs to, and what tells it from a copy.
//!
//! ```text
//! cluster 019a…        node 3        incarnation 77        the node; cluster `pending` while it joins
//! device  inode  born                                      the `FileId` of the directory
//! volume                                                   the same, on btrfs
//! file_inode  file_born                                    the `FileId` of this file
//! founds yes                                               `holdfast form` wrote it; the cluster has not begun
//! ```
//!
//! Release 0.1.0 wrote only the first two lines' fields, also as format version 1.

use std::io;
use std::path::Path;

use super::error::{DirError, bad};
use super::file_id::FileId;
use super::record::{Record, RecordError};

/// The current format of IDENTITY, dated 2026-11.
pub(crate) const FORMAT: u32 = 1;
pub(crate) const NAME: &str = "IDENTITY";

/// The node and cluster that a data directory belongs to.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Identity {
    /// The format of the file that was read. IDENTITY is always written in the current format.
    pub format: u32,
    /// The cluster; `None` while the node has asked to join and has no answer yet.
    pub cluster_id: Option<[u8; 16]>,
    /// The node's id in that cluster.
    pub node_id: u64,
    /// Distinguishes this directory from an earlier one with the same node id.
    pub incarnation: u64,
    /// The directory's identity on disk; set by [`DataDir::write_identity`](crate::store::DataDir::write_identity).
    pub dir_id: FileId,
}

impl Identity {
    /// Reads the identity of a directory without locking or changing it; `None` if the directory has none.
    ///
    /// # Errors
    /// If IDENTITY cannot be read, is damaged, or has a newer format.
    pub fn read(dir: &Path) -> Result<Option<Identity>, DirError> {
        Ok(Written::read(dir)?.map(|written| written.identity))
    }

    /// The cluster's id as the API spells it; `None` while the node joins.
    pub fn cluster(&self) -> Option<String> {
        self.cluster_id.map(|id| uuid::Uuid::from_bytes(id).to_string())
    }

    /// The identity of a new directory, with a random incarnation.
    pub(crate) fn new(cluster_id: Option<[u8; 16]>, node_id: u64) -> Identity {
        // Set the lowest bit so that the number is never 0, which on the wire means "no incarnation".
        let incarnation = rand::random::<u64>() | 1;
        Identity { format: 0, cluster_id, node_id, incarnation, dir_id: FileId::default() }
    }
}

/// The full contents of IDENTITY.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Written {
    pub(crate) identity: Identity,
    /// The `FileId` of the file IDENTITY itself; `None` if release 0.1.0 wrote the file.
    pub(crate) file: Option<FileId>,
    /// Whether this node is the founder of a new cluster, and has yet to start that cluster for the first time.
    pub(crate) founds: bool,
}

impl Written {
    pub(crate) fn read(dir: &Path) -> Result<Option<Written>, DirError> {
        let file = dir.join(NAME);
        let Some(record) = Record::read_up_to(&file, "identity", FORMAT)? else { return Ok(None) };
        Self::parse(&record).map(Some).map_err(bad(&file))
    }

    /// Durably writes this value as the IDENTITY of `dir`. Returns it with `file` set to the new file's `FileId`.
    pub(crate) fn write(self, dir: &Path) -> io::Result<Written> {
        let Identity { cluster_id, node_id, incarnation, dir_id, .. } = self.identity;
        let cluster = cluster_id.map_or_else(|| "pending".to_owned(), hex::encode);
        let mut fields = vec![
            ("cluster", cluster),
            ("node", node_id.to_string()),
            ("incarnation", incarnation.to_string()),
            ("device", dir_id.device.to_string()),
            ("inode", dir_id.inode.to_string()),
            ("born", dir_id.born_ns.to_string()),
        ];
        if dir_id.volume != 0 {
            fields.push(("volume", dir_id.volume.to_string()));
        }
        if self.founds {
            fields.push(("founds", "yes".to_owned()));
        }
        let file = Record::new(FORMAT, &fields).write_with_file_id(&dir.join(NAME), "identity")?;
        Ok(Written { file: Some(file), ..self })
    }

    fn parse(record: &Record) -> Result<Written, RecordError> {
        let cluster_id = match record.text("cluster")? {
            "pending" => None,
            id => Some(unhex(id).ok_or(RecordError::Field("cluster"))?),
        };
        let identity = Identity {
            format: record.version,
            cluster_id,
            node_id: record.number("node")?,
            incarnation: record.number("incarnation")?,
            dir_id: FileId {
                device: record.number("device")?,
                inode: record.number("inode")?,
                born_ns: record.number("born")?,
                volume: record.number_or_0("volume")?,
            },
        };
        Ok(Written { identity, file: record.file_id()?, founds: record.is_set("founds")? })
    }
}

fn unhex(text: &str) -> Option<[u8; 16]> {
    let number = u128::from_str_radix(text, 16).ok()?;
    (text.len() == 32).then(|| number.to_be_bytes())
}
