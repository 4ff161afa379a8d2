//! LIFE and HEARD: two small files that record the boots of this directory and of other nodes.
//!
//! A directory of release 0.1.0 has neither file.
//!
//! Invariants:
//! - A method's changes are durable when the method returns.
//! - Reads never wait for the disk.
//! - Once HEARD exists, LIFE records that fact, so that a deleted HEARD is detected. A directory from an earlier
//!   release may lack HEARD until the directory's next start.

use std::collections::BTreeMap;
use std::io;
use std::path::Path;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};

use super::data_dir::DataDir;
use super::error::{DirError, bad, unwritable};
use super::file_id::{FileId, is_original};
use super::record::{Record, RecordError};
use crate::store::boot_count::{BootRecord, DurablePosition, Fork, Heard, HeardOf};
use crate::store::locked;

/// The current format version of the files LIFE and HEARD, dated 2026-12.
const FORMAT: u32 = 1;
pub(super) const LIFE: &str = "LIFE";
const HEARD: &str = "HEARD";

/// The contents of the files LIFE (this directory's boots) and HEARD (the boots of other nodes).
pub(super) struct Boots {
    // Held while a file is written. The other locks are only held briefly.
    writing: Mutex<()>,
    own: Mutex<Own>,
    /// The contents of the file HEARD; `None` until that file exists.
    heard: Mutex<Option<Heard>>,
    /// See [`DataDir::defer_forgot`]. Not stored.
    is_forgot_deferred: AtomicBool,
}

#[derive(Clone)]
struct Own {
    boot: BootRecord,
    /// LIFE's identity in the file system, as stored in LIFE itself to detect copies; `None` until LIFE exists.
    file: Option<FileId>,
    /// Whether HEARD has ever existed.
    had_heard: bool,
}

impl DataDir {
    /// Counts a new boot of this directory and returns the boot's number, starting at 1. Call this once, before sending
    /// anything to other nodes. Blocks for two syncs.
    ///
    /// # Errors
    /// If the record cannot be written.
    pub fn begin_life(&self) -> Result<u64, DirError> {
        if locked(&self.boots().heard).is_none() {
            self.forget_others()?;
        }
        self.boots().change(self.path(), BootRecord::begin)
    }

    /// Whether HEARD was deleted. [`DataDir::begin_life`] creates the file again.
    pub fn has_lost_heard(&self) -> bool {
        let had_heard = locked(&self.boots().own).had_heard;
        had_heard && locked(&self.boots().heard).is_none()
    }

    /// Marks this directory as a copy. The mark stays until [`DataDir::check_original`] accepts the copy.
    pub(crate) fn set_copy(&self) -> Result<(), DirError> {
        self.boots().change(self.path(), |boot| {
            if !std::mem::replace(&mut boot.is_copy, true) {
                boot.ticket = new_ticket();
            }
        })
    }

    /// The number that distinguishes this directory from all its copies. Never 0 after the first boot.
    pub(crate) fn ticket(&self) -> Result<u64, DirError> {
        let dir_id = FileId::of(self.path()).map_err(unwritable(self.path(), "look at it"))?;
        // A btrfs snapshot keeps LIFE's inode and birth time. Only the volume id reveals it, so mix that id in.
        Ok(locked(&self.boots().own).boot.ticket ^ (dir_id.volume << 1))
    }

    /// The last fork that this node has decided to take part in.
    pub(crate) fn fork(&self) -> Option<Fork> {
        locked(&self.boots().own).boot.fork.clone()
    }

    pub(crate) fn set_fork(&self, fork: Option<Fork>) -> Result<(), DirError> {
        self.boots().change(self.path(), |boot| boot.fork = fork)
    }

    /// The term that this node's state must have reached before the node stands for election.
    pub(crate) fn first_term(&self) -> u64 {
        locked(&self.boots().own).boot.first_term
    }

    pub(crate) fn set_first_term(&self, term: u64) -> Result<(), DirError> {
        self.boots().change(self.path(), |boot| boot.first_term = term)
    }

    /// Empties the file HEARD, so that this node forgets the boots and the log positions of all peers.
    pub(crate) fn forget_others(&self) -> Result<(), DirError> {
        let _one_at_a_time = locked(&self.boots().writing);
        let written = self.boots().write_heard(self.path(), Heard::default());
        written.map_err(unwritable(self.path(), "write HEARD"))
    }

    /// Permanently records that this directory has lost data that it promised to keep, and why. The directory's node
    /// may never vote or acknowledge in its cluster again. Only the first reason is kept. Blocks for two syncs.
    ///
    /// # Errors
    /// If the record cannot be written.
    pub fn set_forgot(&self, why: &str) -> Result<(), DirError> {
        self.boots().is_forgot_deferred.store(false, Ordering::SeqCst);
        self.boots().change(self.path(), |boot| boot.forget(why))
    }

    /// Returns why this node may never vote or acknowledge again (lost data, or a recovery); `None` if not barred.
    pub fn forgot(&self) -> Option<String> {
        let is_deferred = self.boots().is_forgot_deferred.load(Ordering::SeqCst);
        locked(&self.boots().own).boot.forgot.clone().filter(|_| !is_deferred)
    }

    /// Hides the recorded loss from [`DataDir::forgot`] in this process, until a loss is recorded again.
    pub(crate) fn defer_forgot(&self) {
        self.boots().is_forgot_deferred.store(true, Ordering::SeqCst);
    }

    /// The loss that [`DataDir::defer_forgot`] hides.
    pub(crate) fn deferred_forgot(&self) -> Option<String> {
        let is_deferred = self.boots().is_forgot_deferred.load(Ordering::SeqCst);
        locked(&self.boots().own).boot.forgot.clone().filter(|_| is_deferred)
    }

    /// Drops the record of a loss, for a node that leaves the cluster to which it owed the data.
    pub(crate) fn clear_forgot(&self) -> Result<(), DirError> {
        self.boots().change(self.path(), |boot| boot.forgot = None)
    }

    /// Returns the latest boot and the last log position that are recorded for the peer `node`, if any.
    pub fn heard(&self, node: u64) -> Option<HeardOf> {
        locked(&self.boots().heard).as_ref()?.of(node)
    }

    /// Records a peer's latest boot and last log position. Does nothing if they are already known, or belong to an
    /// earlier boot. Blocks for two syncs if there is something to record.
    ///
    /// # Errors
    /// Fails if HEARD cannot be written. That failure counts as a [`Fault`](crate::store::Fault) of this directory.
    pub fn hear(&self, node: u64, heard: HeardOf) -> io::Result<()> {
        self.hear_all(&[(node, heard)]).map_err(|error| self.fault().fail("write HEARD", &error))
    }

    /// Like [`DataDir::hear`], but for several nodes. A failed write does not stop the node, because nothing relies on
    /// these updates being durable.
    pub(crate) fn hear_all(&self, heard: &[(u64, HeardOf)]) -> io::Result<()> {
        self.boots().hear(self.path(), heard)
    }
}

impl Boots {
    pub(super) fn read(dir: &Path) -> Result<Boots, DirError> {
        let file = dir.join(LIFE);
        let own = match Record::read_up_to(&file, "life", FORMAT)? {
            Some(record) => Own::parse(&record).map_err(bad(&file))?,
            None => Own { boot: BootRecord::default(), file: None, had_heard: false },
        };
        let file = dir.join(HEARD);
        let heard = Record::read_up_to(&file, "heard", FORMAT)?;
        let heard = heard.as_ref().map(parse_heard).transpose().map_err(bad(&file))?;
        Ok(Boots {
            writing: Mutex::new(()),
            own: Mutex::new(own),
            heard: Mutex::new(heard),
            is_forgot_deferred: AtomicBool::new(false),
        })
    }

    /// Whether the file LIFE was copied into `dir`, or is still marked as a copy. `accept` clears both conditions.
    pub(super) fn is_copy(&self, dir: &Path) -> io::Result<bool> {
        let own = locked(&self.own).clone();
        Ok(own.boot.is_copy || !is_original(own.file, &dir.join(LIFE))?)
    }

    /// Rewrites a copied LIFE file so that it counts as the original from now on.
    pub(super) fn accept(&self, dir: &Path) -> Result<(), DirError> {
        self.change(dir, |boot| boot.is_copy = false)
    }

    fn change<T>(
        &self,
        dir: &Path,
        change: impl FnOnce(&mut BootRecord) -> T,
    ) -> Result<T, DirError> {
        let _one_at_a_time = locked(&self.writing);
        let Own { mut boot, file, had_heard } = locked(&self.own).clone();
        let is_here =
            is_original(file, &dir.join(LIFE)).map_err(unwritable(dir, "look at LIFE"))?;
        // The rewritten LIFE file records its own identity in the file system, and so looks like an original. If the
        // old file was a copy, keep that fact in the `is_copy` flag.
        boot.is_copy |= !is_here;
        if !is_here || boot.ticket == 0 {
            boot.ticket = new_ticket();
        }
        let answer = change(&mut boot);
        let had_heard = had_heard || locked(&self.heard).is_some();
        let file = record(&boot, had_heard).write_with_file_id(&dir.join(LIFE), "life");
        let file = Some(file.map_err(unwritable(dir, "write LIFE"))?);
        *locked(&self.own) = Own { boot, file, had_heard };
        Ok(answer)
    }

    fn hear(&self, dir: &Path, heard: &[(u64, HeardOf)]) -> io::Result<()> {
        let with_news = || {
            let mut all = locked(&self.heard).clone().unwrap_or_default();
            let news: Vec<_> = heard.iter().filter(|(node, of)| all.is_news(*node, of)).collect();
            all.0.extend(news.iter().map(|news| **news));
            (!news.is_empty()).then_some(all)
        };
        if with_news().is_none() {
            return Ok(());
        }
        let _one_at_a_time = locked(&self.writing);
        // Another thread may have written the same information while this thread waited.
        with_news().map_or(Ok(()), |all| self.write_heard(dir, all))
    }

    fn write_heard(&self, dir: &Path, all: Heard) -> io::Result<()> {
        heard_record(&all).write(&dir.join(HEARD), "heard")?;
        *locked(&self.heard) = Some(all);
        Ok(())
    }
}

impl Own {
    fn parse(record: &Record) -> Result<Own, RecordError> {
        let fork = record.text("fork").ok().map(Fork::parse);
        let boot = BootRecord {
            starts: record.number("starts")?,
            is_copy: record.is_set("copy")?,
            forgot: record.text("forgot").ok().map(str::to_owned),
            ticket: record.number_or_0("ticket")?,
            fork: fork.map(|fork| fork.ok_or(RecordError::Field("fork"))).transpose()?,
            first_term: record.number_or_0("first_term")?,
        };
        Ok(Own { boot, file: record.file_id()?, had_heard: record.is_set("heard")? })
    }
}

fn new_ticket() -> u64 {
    rand::random::<u64>() | 1
}

fn record(boot: &BootRecord, had_heard: bool) -> Record {
    let word = |is_set| if is_set { "yes" } else { "no" }.to_owned();
    let mut fields = vec![
        ("starts", boot.starts.to_string()),
        ("copy", word(boot.is_copy)),
        ("heard", word(had_heard)),
        ("ticket", boot.ticket.to_string()),
        ("first_term", boot.first_term.to_string()),
    ];
    fields.extend(boot.forgot.clone().map(|why| ("forgot", why)));
    fields.extend(boot.fork.as_ref().map(|fork| ("fork", fork.to_string())));
    Record::new(FORMAT, &fields)
}

/// Encodes HEARD with one line per node: the node's id, incarnation, boot count and nonce. If the end of the node's log
/// is known, four numbers for that end follow.
fn heard_record(heard: &Heard) -> Record {
    let line = |(node, of): (&u64, &HeardOf)| {
        let durable =
            of.durable.map(|durable| [durable.term, durable.last.0, durable.last.1, durable.nonce]);
        let numbers =
            [of.incarnation, of.starts, of.nonce].into_iter().chain(durable.into_iter().flatten());
        (node.to_string(), numbers.map(|number| number.to_string()).collect::<Vec<_>>().join(" "))
    };
    Record { version: FORMAT, fields: heard.0.iter().map(line).collect() }
}

fn parse_heard(record: &Record) -> Result<Heard, RecordError> {
    let parse = |node: &str, line: &str| {
        let numbers: Vec<u64> = line.split(' ').map(str::parse).collect::<Result<_, _>>().ok()?;
        let (&[incarnation, starts, nonce], durable) = numbers.split_first_chunk()?;
        let durable = match *durable {
            [] => None,
            [term, last_term, index, nonce] => {
                Some(DurablePosition { term, last: (last_term, index), nonce })
            }
            _ => return None,
        };
        Some((node.parse().ok()?, HeardOf { incarnation, starts, nonce, durable }))
    };
    let lines = record.fields.iter().map(|(node, line)| {
        parse(node, line).ok_or_else(|| RecordError::Line(format!("{node} {line}")))
    });
    lines.collect::<Result<BTreeMap<_, _>, _>>().map(Heard)
}
