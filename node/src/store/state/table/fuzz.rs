//! Writes and reads pages in memory, for their fuzz target.

use super::*;

/// The stream that holds these changes.
pub fn write_changes(changes: &[holdfast_machine::Change]) -> Vec<u8> {
    let mut table = Table::default();
    changes.iter().for_each(|change| table.add(&change.key, change.value.as_deref()));
    table.unstaged.concat()
}

/// Gives each page its checksum, and reads the rows.
pub fn read_pages(checkpoint: &[u8], pages: &[&[u8]]) -> io::Result<Vec<Row>> {
    let mut db = HashMap::from([(CHECKPOINT.to_vec(), sled::IVec::from(checkpoint))]);
    for (key, bytes) in (0..).map(page_key).zip(pages) {
        db.insert(key.to_vec(), [&checksum(&key, bytes), *bytes].concat().into());
    }
    Table::read(&db).map(|(_, _, rows)| rows)
}

impl Source for HashMap<Vec<u8>, sled::IVec> {
    fn get(&self, key: &[u8]) -> io::Result<Option<sled::IVec>> {
        Ok(HashMap::get(self, key).cloned())
    }

    fn damaged(&self, cause: impl Display) -> io::Error {
        io::Error::other(cause.to_string())
    }
}
