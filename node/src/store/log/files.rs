//! The log's files, and an index of the entries in them.
//!
//! The files are numbered in order, and only the last one is written to. The first file is removed once all its entries
//! are purged. That file may also hold other records, such as the vote. These survive, because the next file begins
//! with a summary of them (see `summary`).

use std::collections::VecDeque;
use std::fs::{self, File};
use std::io;
use std::ops::Range;
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};

use bytes::Bytes;
use rustix::fs::FallocateFlags;
use rustix::io::Errno;

use super::frame::{HEADER_BYTES, Header, Kind, Spot, frame_bytes};
use crate::store::dir::private;
use crate::store::{Fault, locked, reclaim, sync};

/// The files of one log, open for reading.
pub(super) struct Files {
    path: PathBuf,
    /// A handle for syncing the directory.
    dir: File,
    fault: Fault,
    index: Mutex<Index>,
    syncs: AtomicU64,
}

/// The location of each entry.
#[derive(Default)]
pub(super) struct Index(VecDeque<Indexed>);

struct Indexed {
    number: u64,
    file: Arc<File>,
    /// The log index of this file's first entry; meaningless if the file has no entries.
    first: u64,
    /// The start offset of each entry.
    offsets: Vec<u32>,
    /// The end offset of the last entry written to this file.
    bytes: u32,
}

impl Files {
    pub(super) fn open(path: &Path, fault: Fault, index: Index) -> io::Result<Self> {
        let (dir, index) = (File::open(path)?, Mutex::new(index));
        Ok(Self { path: path.to_owned(), dir, fault, index, syncs: AtomicU64::new(0) })
    }

    pub(super) fn fault(&self) -> &Fault {
        &self.fault
    }

    /// How many syncs the log has made.
    pub(super) fn syncs(&self) -> u64 {
        self.syncs.load(Ordering::Relaxed)
    }

    pub(super) fn index(&self) -> std::sync::MutexGuard<'_, Index> {
        locked(&self.index)
    }

    /// Reads an entry; `None` if the log does not have it.
    pub(super) fn read(&self, index: u64) -> io::Result<Option<Bytes>> {
        let Some((file, spot)) = self.index().find(index) else { return Ok(None) };
        let action =
            || format!("read log entry {index} in {}", file_path(&self.path, spot.file).display());
        let read = || -> io::Result<Option<Bytes>> {
            let mut header = [0; HEADER_BYTES];
            file.read_exact_at(&mut header, spot.offset.into())?;
            let Some(header) = Header::parse(&header, spot) else { return Ok(None) };
            let mut payload = vec![0; header.payload_bytes()];
            file.read_exact_at(&mut payload, u64::from(spot.offset) + HEADER_BYTES as u64)?;
            let is_it = header.kind == Kind::Entry && header.index == index && header.has(&payload);
            Ok(is_it.then(|| payload.into()))
        };
        match read() {
            Ok(Some(entry)) => Ok(Some(entry)),
            Ok(None) => Err(self.fault.fail(&action(), &"its record is damaged")),
            Err(error) => Err(self.fault.fail(&action(), &error)),
        }
    }

    /// Durably creates a zero-filled file. Blocks for disk IO.
    pub(super) fn create(&self, number: u64, bytes: u32) -> io::Result<Arc<File>> {
        let path = file_path(&self.path, number);
        let file = File::options().read(true).write(true).create(true).truncate(true).open(path)?;
        allocate(&file, bytes)?;
        self.add(number, file)
    }

    /// Makes a zero-filled file and its name durable, and adds it to the index. Blocks for disk IO.
    pub(super) fn add(&self, number: u64, file: File) -> io::Result<Arc<File>> {
        sync::all(&file)?;
        sync::all(&self.dir)?;
        let file = Arc::new(file);
        self.index().begin(number, file.clone());
        Ok(file)
    }

    /// Makes the writes to `file` durable. Blocks for disk IO.
    pub(super) fn sync(&self, file: &File) -> io::Result<()> {
        sync::data(file)?;
        self.syncs.fetch_add(1, Ordering::Relaxed);
        Ok(())
    }

    /// Removes the oldest files that have only entries before `first`, but never the last file. A removed file may
    /// reappear after a power cut.
    pub(super) fn remove_before(&self, first: u64) -> io::Result<()> {
        let removed = self.index().take_before(first);
        for Indexed { number, file, .. } in removed {
            let path = file_path(&self.path, number);
            fs::remove_file(&path)?;
            // Otherwise a read is in progress, and its end frees the file.
            if let Some(file) = Arc::into_inner(file) {
                reclaim::gradually(file, &path);
            }
        }
        Ok(())
    }
}

impl Index {
    /// Adds an empty log file to the index. Entries appended from now on go to that file.
    pub(super) fn begin(&mut self, number: u64, file: Arc<File>) {
        self.0.push_back(Indexed { number, file, first: 0, offsets: Vec::new(), bytes: 0 });
    }

    /// Updates the index for the record at `spot`, whose payload is `payload` bytes long.
    pub(super) fn add(&mut self, kind: Kind, index: u64, spot: Spot, payload: usize) {
        match kind {
            Kind::Entry => {
                let mut files = self.0.iter_mut().rev();
                let file = files.find(|file| file.number == spot.file).expect("it was begun");
                if file.offsets.is_empty() {
                    file.first = index;
                }
                file.offsets.push(spot.offset);
                file.bytes = spot.offset + frame_bytes(payload);
            }
            Kind::Truncated => {
                for file in &mut self.0 {
                    let left = index.saturating_sub(file.first);
                    file.offsets.truncate(usize::try_from(left).unwrap_or(usize::MAX));
                }
            }
            // Forget the entries of fully purged files. After a purge past the log's end, new entries skip indexes.
            Kind::Purged => {
                for file in self.0.iter_mut().filter(|file| file.end() <= index + 1) {
                    file.offsets.clear();
                }
            }
            Kind::Start | Kind::Vote | Kind::Committed => {}
        }
    }

    /// Whether the file position of every entry in the index range `log` is known.
    pub(super) fn has(&self, log: &Range<u64>) -> bool {
        let mut next = log.end;
        for file in self.0.iter().rev().filter(|file| !file.offsets.is_empty()) {
            if next <= log.start || file.end() != next {
                break;
            }
            next = file.first;
        }
        next <= log.start
    }

    /// How many bytes the entries in `range` take on disk. Other records that lie between them, such as votes, count
    /// too.
    pub(super) fn bytes_in(&self, range: Range<u64>) -> u64 {
        let bytes =
            |file: &Indexed| file.offset(range.end).saturating_sub(file.offset(range.start));
        self.0.iter().map(bytes).map(u64::from).sum()
    }

    fn find(&self, index: u64) -> Option<(Arc<File>, Spot)> {
        let mut files = self.0.iter().rev();
        let file = files.find(|file| (file.first..file.end()).contains(&index))?;
        let nth = usize::try_from(index - file.first).expect("offsets are in memory");
        Some((file.file.clone(), Spot { file: file.number, offset: file.offsets[nth] }))
    }

    /// Drops files from the index, oldest first, until one has an entry at or after `first`. Keeps the last file.
    /// Returns the dropped files.
    fn take_before(&mut self, first: u64) -> Vec<Indexed> {
        let mut taken = Vec::new();
        while self.0.len() > 1 && self.0.front().is_some_and(|file| file.end() <= first) {
            taken.extend(self.0.pop_front());
        }
        taken
    }
}

impl Indexed {
    /// The offset of the file's first entry at or after `index`. If there is none, the end offset of its entries.
    fn offset(&self, index: u64) -> u32 {
        let nth = usize::try_from(index.saturating_sub(self.first)).unwrap_or(usize::MAX);
        self.offsets.get(nth).copied().unwrap_or(self.bytes)
    }

    /// One past the index of the file's last entry; 0 if the file has no entries.
    fn end(&self) -> u64 {
        if self.offsets.is_empty() { 0 } else { self.first + self.offsets.len() as u64 }
    }
}

/// Gives an empty file a length of `bytes`, and reserves that space where the file system can.
pub(super) fn allocate(file: &File, bytes: u32) -> io::Result<()> {
    match rustix::io::retry_on_intr(|| {
        rustix::fs::fallocate(file, FallocateFlags::empty(), 0, bytes.into())
    }) {
        Err(Errno::OPNOTSUPP | Errno::NOSYS) => file.set_len(bytes.into()),
        outcome => Ok(outcome?),
    }
}

pub(super) fn file_path(path: &Path, number: u64) -> PathBuf {
    path.join(format!("{number:016x}.log"))
}

/// Lists the sequence numbers of the log files in the directory `path`, in ascending order.
pub(super) fn numbers(path: &Path) -> io::Result<Vec<u64>> {
    let mut numbers = Vec::new();
    for entry in fs::read_dir(path)? {
        let name = entry?.file_name();
        let number = name.to_str().and_then(|name| name.strip_suffix(".log"));
        numbers.extend(number.and_then(|number| u64::from_str_radix(number, 16).ok()));
    }
    numbers.sort_unstable();
    Ok(numbers)
}

/// Durably creates an empty directory for a new log. If `path` already exists, removes it first.
pub(super) fn create_dir(path: &Path) -> io::Result<()> {
    if path.exists() {
        fs::remove_dir_all(path)?;
    }
    private::create_dir(path)?;
    sync::parent(path)
}
