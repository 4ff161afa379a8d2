//! The format of an object file.
//!
//! ```text
//! 0   8  magic "hfobject"
//! 8   4  version, 1
//! 12  4  length of the head
//! 16  8  the object's id
//! 24  8  length of the body
//! 32  4  CRC-32 of the body
//! 36  4  CRC-32 of the preceding bytes and the head
//! 40     head: class, number of metadata entries, then name and value of each;
//!        each string is its length (4) followed by its bytes
//!        body
//! ```
//!
//! All numbers are big-endian. A listing can read and verify a file's head without reading the object's body.

use std::collections::BTreeMap;
use std::io::{self, Read};

use crate::persistence::id::Id;
use crate::persistence::record::{BODY_BYTES_MAX, Record};

const MAGIC: &[u8; 8] = b"hfobject";
const VERSION: u32 = 1;
/// Size in bytes of the fixed prefix that precedes the head in each file.
const FRAME: usize = 40;
/// Maximum head size in bytes. A head holds a class name, up to 64 metadata entries totalling 8 KiB, and their lengths.
const HEAD_BYTES_MAX: usize = 10 << 10;

/// An object's metadata, without its body.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Head {
    pub(super) class_name: String,
    pub(super) metadata: BTreeMap<String, String>,
    pub(super) body_bytes: u64,
    body_crc: u32,
}

/// Why a file could not be read.
#[derive(Debug)]
pub(super) enum ReadError {
    Io(io::Error),
    Damaged(String),
}

impl From<io::Error> for ReadError {
    fn from(error: io::Error) -> ReadError {
        let is_short = error.kind() == io::ErrorKind::UnexpectedEof;
        if is_short {
            ReadError::Damaged("it is truncated".to_owned())
        } else {
            ReadError::Io(error)
        }
    }
}

/// Encodes the part of an object's file that precedes the body.
pub(super) fn encode_head(id: Id, record: &Record) -> Vec<u8> {
    let Record { class_name, metadata, body } = record;
    let mut head = Vec::new();
    put_text(&mut head, class_name);
    head.extend(narrow(metadata.len()).to_be_bytes());
    for (name, value) in metadata {
        put_text(&mut head, name);
        put_text(&mut head, value);
    }
    let mut frame = Vec::with_capacity(FRAME + head.len());
    frame.extend(MAGIC);
    frame.extend(VERSION.to_be_bytes());
    frame.extend(narrow(head.len()).to_be_bytes());
    frame.extend(id.get().to_be_bytes());
    frame.extend(u64::from(narrow(body.len())).to_be_bytes());
    frame.extend(crc32fast::hash(body).to_be_bytes());
    frame.extend(checksum(&frame, &head).to_be_bytes());
    frame.append(&mut head);
    frame
}

/// Reads the part of an object's file that precedes the body.
pub(super) fn read_head(file: &mut impl Read, id: Id) -> Result<Head, ReadError> {
    let mut frame = [0; FRAME];
    file.read_exact(&mut frame)?;
    let damaged = |reason: String| Err(ReadError::Damaged(reason));
    let (magic, rest) = frame.split_at(MAGIC.len());
    if magic != MAGIC {
        return damaged("it is not an object file".to_owned());
    }
    let word = |at: usize| rest[at..at + 4].iter().fold(0, |high, b| high << 8 | u64::from(*b));
    let [version, head_bytes, body_crc, crc] = [0, 4, 24, 28].map(word);
    if version != u64::from(VERSION) {
        return damaged(format!("it has format version {version}; this program reads version 1"));
    }
    let whose = word(8) << 32 | word(12);
    let body_bytes = word(16) << 32 | word(20);
    let head_bytes = usize::try_from(head_bytes).unwrap_or(usize::MAX);
    if head_bytes > HEAD_BYTES_MAX {
        return damaged(format!("its header is {head_bytes} bytes, which is above the limit"));
    }
    let mut head = vec![0; head_bytes];
    file.read_exact(&mut head)?;
    if u64::from(checksum(&frame[..FRAME - 4], &head)) != crc {
        return damaged("the checksum of its header is wrong".to_owned());
    }
    if whose != id.get() {
        return damaged(format!("it contains object {whose}"));
    }
    let Some((class_name, metadata)) = parse_head(&head) else {
        return damaged("its header is malformed".to_owned());
    };
    let body_crc = u32::try_from(body_crc).expect("it has four bytes");
    Ok(Head { class_name, metadata, body_bytes, body_crc })
}

/// Reads the body, which follows the head.
pub(super) fn read_body(file: &mut impl Read, head: Head) -> Result<Record, ReadError> {
    let damaged = |reason: String| Err(ReadError::Damaged(reason));
    let Head { class_name, metadata, body_bytes, body_crc } = head;
    let bytes = usize::try_from(body_bytes).unwrap_or(usize::MAX);
    if bytes > BODY_BYTES_MAX {
        return damaged(format!("its body is {body_bytes} bytes, which is above the limit"));
    }
    let mut body = Vec::with_capacity(bytes);
    // Read one extra byte to detect trailing data.
    file.take(body_bytes + 1).read_to_end(&mut body)?;
    if body.len() != bytes {
        let longer = if body.len() > bytes { "longer" } else { "shorter" };
        return damaged(format!("its body is {longer} than {bytes} bytes"));
    }
    if crc32fast::hash(&body) != body_crc {
        return damaged("the checksum of its body is wrong".to_owned());
    }
    Ok(Record { class_name, metadata, body })
}

fn parse_head(mut head: &[u8]) -> Option<(String, BTreeMap<String, String>)> {
    let class_name = take_text(&mut head)?;
    let entries = take_number(&mut head)?;
    let mut metadata = BTreeMap::new();
    for _ in 0..entries {
        let name = take_text(&mut head)?;
        metadata.insert(name, take_text(&mut head)?);
    }
    head.is_empty().then_some((class_name, metadata))
}

fn take_text(head: &mut &[u8]) -> Option<String> {
    let bytes = usize::try_from(take_number(head)?).ok()?;
    let (text, rest) = head.split_at_checked(bytes)?;
    *head = rest;
    String::from_utf8(text.to_vec()).ok()
}

fn take_number(head: &mut &[u8]) -> Option<u32> {
    let (number, rest) = head.split_first_chunk()?;
    *head = rest;
    Some(u32::from_be_bytes(*number))
}

fn put_text(head: &mut Vec<u8>, text: &str) {
    head.extend(narrow(text.len()).to_be_bytes());
    head.extend(text.as_bytes());
}

fn checksum(frame: &[u8], head: &[u8]) -> u32 {
    let mut hasher = crc32fast::Hasher::new();
    hasher.update(frame);
    hasher.update(head);
    hasher.finalize()
}

fn narrow(size: usize) -> u32 {
    u32::try_from(size).expect("an object keeps the limits of a record")
}

#[cfg(test)]
mod tests {
    //! Tests that objects round-trip and that all damage is detected.

    use std::assert_matches;

    use super::*;

    fn record() -> Record {
        let metadata = BTreeMap::from([
            ("state".to_owned(), "NEW".to_owned()),
            ("ö".to_owned(), String::new()),
        ]);
        Record { class_name: "Task".to_owned(), metadata, body: b"body\0\xff".to_vec() }
    }

    fn read(bytes: &[u8], id: Id) -> Result<Record, ReadError> {
        let mut rest = bytes;
        let head = read_head(&mut rest, id)?;
        read_body(&mut rest, head)
    }

    fn file() -> Vec<u8> {
        let mut file = encode_head(Id::LOWEST, &record());
        file.extend(&record().body);
        file
    }

    #[test]
    fn object_comes_back() {
        assert_eq!(read(&file(), Id::LOWEST).unwrap(), record());
        let head = read_head(&mut file().as_slice(), Id::LOWEST).unwrap();
        assert_eq!((head.metadata, head.body_bytes), (record().metadata, 6));
    }

    #[test]
    fn damage_anywhere_is_seen() {
        let sound = file();
        for at in 0..sound.len() {
            for bit in 0..8 {
                let mut damaged = sound.clone();
                damaged[at] ^= 1 << bit;
                let found = read(&damaged, Id::LOWEST);
                assert_matches!(found, Err(ReadError::Damaged(_)), "byte {at}: {found:?}");
            }
            let found = read(&sound[..at], Id::LOWEST);
            assert_matches!(found, Err(ReadError::Damaged(_)), "cut at {at}: {found:?}");
        }
        let longer = [sound.as_slice(), b"x"].concat();
        assert_matches!(read(&longer, Id::LOWEST), Err(ReadError::Damaged(_)));
        let other = read(&sound, Id::HIGHEST);
        let reason = "it contains object 1000000000000000";
        assert_matches!(&other, Err(ReadError::Damaged(said)) if said == reason);
    }
}
