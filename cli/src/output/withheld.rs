//! Keeps an answer from its reader until it is complete, in bounded memory.
//!
//! A script that writes a key for each line of a list would otherwise find its own writes on the later pages.

use std::fs::File;
use std::io::{self, Read as _, Seek as _, Write as _};

use rustix::process::{Resource, getrlimit};

use super::{Format, Output, leave_if_unwritten, write};

/// More than this moves to a temporary file. Most lists are shorter, and so need no disk.
const MEMORY_BYTES_MAX: usize = 4 << 20;

/// Bytes for stdout: first those in the file, and then those in memory.
#[derive(Default)]
pub(super) struct Withheld {
    /// It has no name, so a killed command leaves nothing behind.
    file: Option<File>,
    /// After a failed write, the file may be longer.
    file_bytes: u64,
    memory: Vec<u8>,
}

impl Withheld {
    /// Adds bytes. If they cannot be kept, warns, prints everything so far, and returns `None`.
    pub(super) fn add(mut self, bytes: &[u8]) -> Option<Withheld> {
        self.memory.extend_from_slice(bytes);
        if self.memory.len() > MEMORY_BYTES_MAX
            && let Err(error) = self.move_to_file()
        {
            Output { format: Format::Text }.note(&format!(
                "warning: cannot write a temporary file in {}: {error}. The list is printed as it arrives, so it may \
                 include writes of its reader; set TMPDIR",
                std::env::temp_dir().display()
            ));
            self.print();
            return None;
        }
        Some(self)
    }

    pub(super) fn print(self) {
        if let Some(mut file) = self.file {
            let copied = file
                .rewind()
                .and_then(|()| io::copy(&mut file.take(self.file_bytes), &mut io::stdout()));
            leave_if_unwritten(copied.map(drop));
        }
        write(&self.memory);
    }

    fn move_to_file(&mut self) -> io::Result<()> {
        let bytes = self.file_bytes + self.memory.len() as u64;
        // A write beyond `ulimit -f` would end the process with SIGXFSZ.
        if getrlimit(Resource::Fsize).current.is_some_and(|limit| bytes > limit) {
            return Err(io::ErrorKind::FileTooLarge.into());
        }
        let file = self.file.take().map_or_else(tempfile::tempfile, Ok)?;
        self.file.insert(file).write_all(&self.memory)?;
        self.file_bytes = bytes;
        self.memory.clear();
        Ok(())
    }
}
