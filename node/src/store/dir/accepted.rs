//! The file INIT. In it, a new node with a seed file records which node it has accepted as founder.
//! For the reasons, see `docs/internals/design.md#bootstrap`.

use super::data_dir::DataDir;
use super::error::{DirError, bad, unwritable};
use super::record::Record;

/// The current format, dated 2026-12.
const FORMAT: u32 = 1;
const NAME: &str = "INIT";

impl DataDir {
    /// Returns the incarnation of the accepted founder's data directory; `None` if no `holdfast init` was accepted.
    pub(crate) fn accepted_founder(&self) -> Result<Option<u64>, DirError> {
        let file = self.path().join(NAME);
        let record = Record::read_up_to(&file, "init", FORMAT)?;
        record.map(|record| record.number("founder")).transpose().map_err(bad(&file))
    }

    /// Writes INIT durably. Blocks for two syncs.
    pub(crate) fn accept_founder(&self, incarnation: u64) -> Result<(), DirError> {
        Record::new(FORMAT, &[("founder", incarnation.to_string())])
            .write(&self.path().join(NAME), "init")
            .map_err(unwritable(self.path(), "write INIT"))
    }
}
