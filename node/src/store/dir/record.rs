//! Small checksummed text files: IDENTITY, CURRENT, LIFE, HEARD, TRUST and EVENTS.
//!
//! ```text
//! holdfast identity 1
//! node 3
//! ...
//! crc 8d0a91c4
//! ```
//!
//! The first line has the magic, name and version. Then come `key value` lines. The last line has the CRC-32 of all
//! earlier lines. The format is text so that an operator can read it.
//!
//! A file may also record its own inode and birth time (its `FileId`), so that copies of the file can be detected. The
//! node creates such a file empty, reads these two values, and then writes the contents.
//!
//! Invariant: a file is replaced atomically (written under a temporary name, synced, renamed, directory synced), so a
//! crash leaves either the old or the new file. Only EVENTS skips the syncs.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{self, Write};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::Path;

use super::error::{DirError, bad};
use super::file_id::FileId;
use crate::store::sync;

const MAGIC: &str = "holdfast";

/// The contents of a record file: its version and its lines.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Record {
    pub(crate) version: u32,
    pub(crate) fields: BTreeMap<String, String>,
}

/// Why a file is not a valid record.
#[derive(Debug, thiserror::Error)]
pub(crate) enum RecordError {
    #[error("{0}")]
    Io(#[from] io::Error),
    #[error("its checksum is {found}, but its content has {computed:08x}")]
    Checksum { found: String, computed: u32 },
    #[error("it does not begin with `{MAGIC} {0}`")]
    Magic(&'static str),
    #[error("line `{0}` is not of the form FIELD VALUE")]
    Line(String),
    #[error("field `{0}` is missing or invalid")]
    Field(&'static str),
}

impl Record {
    pub(crate) fn new(version: u32, fields: &[(&str, String)]) -> Self {
        let fields = fields.iter().map(|(k, v)| ((*k).to_owned(), v.clone())).collect();
        Self { version, fields }
    }

    /// Reads the record at `path`, or returns `None` if the file is missing. Its first line must have the name `name`.
    pub(crate) fn read(path: &Path, name: &'static str) -> Result<Option<Self>, RecordError> {
        match fs::read(path) {
            Ok(bytes) => Self::parse(&String::from_utf8_lossy(&bytes), name).map(Some),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            Err(error) => Err(error.into()),
        }
    }

    /// Like [`Record::read`], but accepts only versions up to `format`.
    pub(crate) fn read_up_to(
        path: &Path,
        name: &'static str,
        format: u32,
    ) -> Result<Option<Self>, DirError> {
        match Self::read(path, name).map_err(bad(path))? {
            Some(record) if record.version > format => Err(DirError::NewerFormat {
                file: path.to_owned(),
                found: record.version,
                supported: format,
            }),
            record => Ok(record),
        }
    }

    /// Replaces `path` durably.
    pub(crate) fn write(&self, path: &Path, name: &'static str) -> io::Result<()> {
        let aside = path.with_extension("new");
        self.finish(create(&aside)?, &aside, path, name)
    }

    /// Replaces `path` without a sync. After a power cut, the file may be old, missing or damaged.
    pub(crate) fn write_unsynced(&self, path: &Path, name: &'static str) -> io::Result<()> {
        let aside = path.with_extension("new");
        create(&aside)?.write_all(self.format(name).as_bytes())?;
        fs::rename(aside, path)
    }

    /// Durably replaces the file at `path`. Writes the new file's inode and birth time into it, and also returns them.
    pub(crate) fn write_with_file_id(
        mut self,
        path: &Path,
        name: &'static str,
    ) -> io::Result<FileId> {
        let aside = path.with_extension("new");
        let file = create(&aside)?;
        let file_id = FileId::from(&file.metadata()?);
        self.fields.insert("file_inode".to_owned(), file_id.inode.to_string());
        self.fields.insert("file_born".to_owned(), file_id.born_ns.to_string());
        self.finish(file, &aside, path, name)?;
        Ok(file_id)
    }

    fn finish(&self, mut file: File, aside: &Path, path: &Path, name: &str) -> io::Result<()> {
        file.write_all(self.format(name).as_bytes())?;
        sync::all(&file)?;
        fs::rename(aside, path)?;
        sync::parent(path)
    }

    /// The file identity recorded by [`Record::write_with_file_id`]; `None` if another method wrote the file.
    pub(crate) fn file_id(&self) -> Result<Option<FileId>, RecordError> {
        if !self.fields.contains_key("file_inode") {
            return Ok(None);
        }
        let (inode, born_ns) = (self.number("file_inode")?, self.number("file_born")?);
        Ok(Some(FileId { inode, born_ns, ..FileId::default() }))
    }

    pub(crate) fn text(&self, field: &'static str) -> Result<&str, RecordError> {
        self.fields.get(field).map(String::as_str).ok_or(RecordError::Field(field))
    }

    pub(crate) fn number(&self, field: &'static str) -> Result<u64, RecordError> {
        self.text(field)?.parse().map_err(|_| RecordError::Field(field))
    }

    /// Like [`Record::number`], but returns 0 for a missing field.
    pub(crate) fn number_or_0(&self, field: &'static str) -> Result<u64, RecordError> {
        if self.fields.contains_key(field) { self.number(field) } else { Ok(0) }
    }

    /// Whether a field is `yes`. A missing field counts as `no`.
    pub(crate) fn is_set(&self, field: &'static str) -> Result<bool, RecordError> {
        match self.fields.get(field).map(String::as_str) {
            Some("yes") => Ok(true),
            Some("no") | None => Ok(false),
            Some(_) => Err(RecordError::Field(field)),
        }
    }

    fn format(&self, name: &str) -> String {
        let mut text = format!("{MAGIC} {name} {}\n", self.version);
        for (key, value) in &self.fields {
            text.push_str(&format!("{key} {value}\n"));
        }
        let crc = crc32fast::hash(text.as_bytes());
        text.push_str(&format!("crc {crc:08x}\n"));
        text
    }

    fn parse(text: &str, name: &'static str) -> Result<Self, RecordError> {
        let magic = || RecordError::Magic(name);
        let rest = text.strip_prefix(MAGIC).ok_or_else(magic)?.trim_start();
        let rest = rest.strip_prefix(name).ok_or_else(magic)?;
        let version = rest.lines().next().and_then(|v| v.trim().parse().ok()).ok_or_else(magic)?;
        let (body, crc) = text.rsplit_once("crc ").ok_or(RecordError::Field("crc"))?;
        let computed = crc32fast::hash(body.as_bytes());
        if u32::from_str_radix(crc.trim_end(), 16) != Ok(computed) {
            return Err(RecordError::Checksum { found: crc.trim_end().to_owned(), computed });
        }
        let mut fields = BTreeMap::new();
        for line in body.lines().skip(1) {
            let (key, value) =
                line.split_once(' ').ok_or_else(|| RecordError::Line(line.to_owned()))?;
            fields.insert(key.to_owned(), value.to_owned());
        }
        Ok(Self { version, fields })
    }
}

/// Creates an empty file that only its owner can read.
fn create(path: &Path) -> io::Result<File> {
    File::options().write(true).create(true).truncate(true).mode(0o600).open(path)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn record() -> Record {
        Record::new(1, &[("node", "3".to_owned()), ("cluster", "pending".to_owned())])
    }

    #[test]
    fn a_record_reads_back_and_its_text_is_stable() {
        let dir = tempfile::tempdir().expect("a directory");
        let path = dir.path().join("IDENTITY");
        assert_eq!(Record::read(&path, "identity").expect("read"), None);
        record().write(&path, "identity").expect("write");
        assert_eq!(Record::read(&path, "identity").expect("read"), Some(record()));
        let text = fs::read_to_string(&path).expect("text");
        assert_eq!(text, "holdfast identity 1\ncluster pending\nnode 3\ncrc 2c246cb2\n");
        assert!(!path.with_extension("new").exists());
    }

    #[test]
    fn any_changed_byte_is_noticed() {
        let text = record().format("identity");
        for at in 0..text.len() {
            let mut bytes = text.clone().into_bytes();
            bytes[at] ^= 1;
            let changed = String::from_utf8(bytes).expect("ascii");
            let same_value = changed.trim_end() == text.trim_end();
            assert!(Record::parse(&changed, "identity").is_err() || same_value, "{changed:?}");
        }
        assert!(Record::parse(&text[..text.len() / 2], "identity").is_err());
        assert!(Record::parse("", "identity").is_err());
        assert!(Record::parse(&text, "current").is_err());
    }
}
