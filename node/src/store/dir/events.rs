//! The file EVENTS stores this node's list of recent cluster events, so that they survive even if all nodes stop.
//!
//! Nothing depends on this file, so it is never synced, and a failed write is not a fault.

use std::io;

use super::record::Record;
use crate::store::DataDir;

const FILE: &str = "EVENTS";
const NAME: &str = "events";
const FORMAT: u32 = 1;

impl DataDir {
    /// Reads the stored events. Returns no events if they are from another cluster, such as the one before a fork.
    pub(crate) fn read_events(&self, cluster_id: &str) -> io::Result<Vec<u8>> {
        let record = Record::read(&self.path().join(FILE), NAME).map_err(io::Error::other)?;
        let is_ours = |record: &Record| {
            record.version == FORMAT && record.text("cluster").is_ok_and(|id| id == cluster_id)
        };
        let Some(record) = record.filter(is_ours) else { return Ok(Vec::new()) };
        hex::decode(record.text("list").map_err(io::Error::other)?).map_err(io::Error::other)
    }

    /// Replaces the stored events. Blocks for disk IO.
    pub(crate) fn write_events(&self, cluster_id: &str, list: &[u8]) -> io::Result<()> {
        let fields = [("cluster", cluster_id.to_owned()), ("list", hex::encode(list))];
        Record::new(FORMAT, &fields).write_unsynced(&self.path().join(FILE), NAME)
    }
}
