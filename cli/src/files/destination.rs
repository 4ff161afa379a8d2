//! Writes a file that the user has named. All such output goes through this module. `-` is standard output.
//!
//! Invariants:
//! - A regular file is written to a temporary name, synced and renamed, so it is either complete or unchanged. Only the
//!   file's owner can read it.
//! - Only regular files are ever replaced or removed. Symlinks are followed. A pipe, a character device, or a
//!   descriptor such as `/dev/stdout` is a stream, and is written in place.
//! - Failing to write the whole content to a stream is an error, even if the only cause is that the reader has exited.
//! - A file that the command has opened as an input is refused, under any of its names.
//! - Secrets are not written to a terminal, and a regular file behind a stream is made private first.
//! - Another user's symlink or pipe in a shared directory such as `/tmp` is refused.

use std::fs::{self, File, Permissions};
use std::io::{self, IsTerminal as _, Write};
use std::os::fd::AsFd as _;
use std::os::unix::fs::{
    FileTypeExt as _, MetadataExt as _, OpenOptionsExt as _, PermissionsExt as _,
};
use std::path::{Path, PathBuf};

use serde_json::Value;

use super::input::{is_dash, is_protected};
use super::scratch::Scratch;
use crate::output::{Audience, Code, Failure, Outcome, Output};

/// Maximum length of a symlink chain, as in Linux.
const LINKS_MAX: usize = 40;
/// The permission bits that mark a shared directory such as `/tmp`: sticky and world-writable.
const SHARED: u32 = 0o1002;

/// Where a command's output goes.
#[derive(Debug)]
pub(crate) struct Destination {
    /// The path as the user wrote it.
    path: PathBuf,
    to: To,
}

#[derive(Debug)]
enum To {
    /// The path of a regular file, existing or new. Never a symlink.
    File(PathBuf),
    Stream(File),
    Stdout(File),
}

impl Destination {
    /// Resolves a destination without changing anything. Opening a named pipe blocks until the pipe has a reader.
    pub(crate) fn open(path: &Path) -> Outcome<Destination> {
        let to = To::of(path).map_err(|error| failed(path, &error))?;
        let found = match &to {
            To::File(file) => file.metadata(),
            To::Stream(stream) | To::Stdout(stream) => stream.metadata(),
        };
        if found.is_ok_and(|found| is_protected(&found)) {
            let what = format!("{} is also an input of this command", name(path));
            return Err(
                Failure::new(Code::LocalFiles, what).help("nothing was written; name another file")
            );
        }
        Ok(Destination { path: path.to_owned(), to })
    }

    /// Like [`Destination::open`], for secrets. Refuses a terminal, and makes a file behind a stream private.
    pub(crate) fn for_secret(path: &Path) -> Outcome<Destination> {
        let destination = Destination::open(path)?;
        let (Some(stream), name) = (destination.stream(), name(path)) else {
            return Ok(destination);
        };
        if stream.is_terminal() {
            return Err(Failure::new(
                Code::Usage,
                format!("{name} is a terminal, and this output has secrets"),
            )
            .help("name a file, or redirect the output; to see it all the same, add | cat"));
        }
        make_private(stream).map_err(|error| stays_readable(&name, &error))?;
        Ok(destination)
    }

    /// Resolves a destination that must be a regular file. Used for file names that the command chooses itself.
    pub(crate) fn regular(path: &Path) -> Outcome<Destination> {
        if path.symlink_metadata().is_ok_and(|found| !found.is_file()) {
            return Err(failed(path, &io::Error::other("it exists, and is not a regular file")));
        }
        Ok(Destination { path: path.to_owned(), to: To::File(path.to_owned()) })
    }

    pub(crate) fn path(&self) -> &Path {
        &self.path
    }

    /// The regular file that is created or replaced; `None` for a stream.
    pub(crate) fn file(&self) -> Option<&Path> {
        match &self.to {
            To::File(file) => Some(file),
            To::Stream(_) | To::Stdout(_) => None,
        }
    }

    pub(crate) fn audience(&self) -> Audience {
        self.stream().map_or(Audience::Program, Audience::of)
    }

    /// Starts writing. A stream receives the content at once, but a file changes only on [`Draft::finish`].
    pub(crate) fn begin(&self) -> Outcome<Draft<'_>> {
        let (file, aside) = match self.stream() {
            Some(stream) => (stream.try_clone(), None),
            None => {
                let scratch = self.scratch()?;
                let path = scratch.path().join("draft");
                (
                    File::options().write(true).create_new(true).mode(0o600).open(&path),
                    Some((path, scratch)),
                )
            }
        };
        Ok(Draft { file: file.map_err(|error| self.failed(&error))?, aside, destination: self })
    }

    /// Writes the whole content.
    pub(crate) fn write(&self, content: &[u8]) -> Outcome<()> {
        let mut draft = self.begin()?;
        draft.write_all(content).map_err(|error| self.failed(&error))?;
        draft.finish()
    }

    /// Appends `content` in place, without a temporary file. If the destination is empty, writes `header` first.
    pub(crate) fn append(&self, header: &str, content: &str) -> Outcome<()> {
        let append = || {
            let mut file = match &self.to {
                To::File(path) => File::options().create(true).append(true).open(path)?,
                To::Stream(stream) | To::Stdout(stream) => stream.try_clone()?,
            };
            let header = if file.metadata()?.len() == 0 { header } else { "" };
            file.write_all(format!("{header}{content}").as_bytes())
        };
        append().map_err(|error| self.failed(&error))
    }

    /// A directory in which to prepare a file for [`Destination::deliver`].
    pub(crate) fn scratch(&self) -> Outcome<Scratch> {
        Scratch::in_dir(
            &self.file().map_or_else(std::env::temp_dir, |file| dir_of(file).to_owned()),
        )
    }

    /// Renames `prepared` to the destination file, or copies it to a stream. The caller must have synced `prepared`.
    pub(crate) fn deliver(&self, prepared: &Path) -> Outcome<()> {
        let deliver = || match &self.to {
            To::File(file) => {
                fs::rename(prepared, file)?;
                File::open(dir_of(file))?.sync_all()
            }
            To::Stream(stream) | To::Stdout(stream) => {
                io::copy(&mut File::open(prepared)?, &mut &*stream)?;
                sync(stream)
            }
        };
        deliver().map_err(|error| self.failed(&error))
    }

    /// Prints the command's answer. Uses stderr if stdout carries the file content.
    pub(crate) fn answer(
        &self,
        output: Output,
        lines: impl IntoIterator<Item = impl AsRef<str>>,
        json: impl FnOnce() -> Value,
    ) {
        match self.to {
            To::Stdout(_) => output.answer_on_stderr(lines, json),
            To::File(_) | To::Stream(_) => output.answer_lines(lines, json),
        }
    }

    pub(crate) fn failed(&self, error: &io::Error) -> Failure {
        failed(&self.path, error)
    }

    fn stream(&self) -> Option<&File> {
        match &self.to {
            To::File(_) => None,
            To::Stream(stream) | To::Stdout(stream) => Some(stream),
        }
    }
}

/// An unfinished write to a destination. If it is dropped unfinished, a regular file keeps its old content.
pub(crate) struct Draft<'a> {
    // Fields are dropped in order. `file` comes first, so that it is closed before its directory is removed.
    file: File,
    aside: Option<(PathBuf, Scratch)>,
    destination: &'a Destination,
}

impl Draft<'_> {
    pub(crate) fn file(&self) -> &File {
        &self.file
    }

    pub(crate) fn finish(self) -> Outcome<()> {
        sync(&self.file).map_err(|error| self.destination.failed(&error))?;
        self.aside.as_ref().map_or(Ok(()), |(path, _)| self.destination.deliver(path))
    }
}

impl Write for Draft<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.file.write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Prepares stdout for an answer that has a secret, and that a terminal may show.
pub(crate) fn make_stdout_private() -> Outcome<()> {
    let stdout = io::stdout().as_fd().try_clone_to_owned();
    stdout.and_then(|it| make_private(&it.into())).map_err(|error| stays_readable("stdout", &error))
}

/// Takes all permissions from the group and from others, if they can read this regular file.
pub(crate) fn make_private(file: &File) -> io::Result<()> {
    let found = file.metadata()?;
    if found.is_file() && found.mode() & 0o044 != 0 {
        file.set_permissions(Permissions::from_mode(found.mode() & 0o700))?;
    }
    Ok(())
}

fn stays_readable(name: &str, error: &io::Error) -> Failure {
    let what = format!("other users can read the file behind {name}, and this output has secrets");
    Failure::new(Code::LocalFiles, what)
        .cause(format!("cannot change its mode: {error}"))
        .help("run umask 077 before you create the file, or chmod 600 on it; to write it all the same, use | cat >FILE")
}

/// A destination's name in messages.
pub(crate) fn name(path: &Path) -> String {
    if is_dash(path) { "stdout".to_owned() } else { path.display().to_string() }
}

impl To {
    fn of(path: &Path) -> io::Result<To> {
        let stdout = File::from(io::stdout().as_fd().try_clone_to_owned()?);
        if is_dash(path) {
            return Ok(To::Stdout(stdout));
        }
        let found = match path.metadata() {
            Ok(found) => Some(found),
            Err(error) if error.kind() == io::ErrorKind::NotFound => None,
            Err(error) => return Err(error),
        };
        if let Some(file) = behind_links(path)?
            && found.as_ref().is_none_or(fs::Metadata::is_file)
        {
            return Ok(To::File(file));
        }
        let (found, own) = (found.ok_or(io::ErrorKind::NotFound)?, stdout.metadata()?);
        if found.file_type().is_block_device() {
            return Err(io::Error::other(
                "it is a disk; to overwrite it, write - and redirect the output",
            ));
        }
        match (found.dev(), found.ino()) == (own.dev(), own.ino()) {
            true => Ok(To::Stdout(stdout)),
            false => File::options().append(true).open(path).map(To::Stream),
        }
    }
}

/// Resolves all symlinks. Returns `None` if the path refers to an open file descriptor, as `/dev/stdout` does. Such a
/// file must not be replaced, because the process that has it open would keep writing to the old file.
fn behind_links(path: &Path) -> io::Result<Option<PathBuf>> {
    let mut path = path.to_owned();
    for _ in 0..=LINKS_MAX {
        let Some(found) = path.symlink_metadata().ok().filter(|found| !found.is_file()) else {
            return Ok(Some(path));
        };
        let (dir, user) = (dir_of(&path).metadata()?, rustix::process::geteuid().as_raw());
        if dir.mode() & SHARED == SHARED && ![user, dir.uid()].contains(&found.uid()) {
            // Apply the rule of `protected_symlinks` and `protected_fifos` in proc(5). The kernel does not apply that
            // rule to `read_link`, or to an `open` that creates nothing.
            return Err(io::Error::other("it belongs to another user, in a shared directory"));
        }
        if !found.is_symlink() {
            return Ok(Some(path));
        }
        if rustix::io::retry_on_intr(|| rustix::fs::statfs(dir_of(&path)))?.f_type
            == rustix::fs::PROC_SUPER_MAGIC
        {
            return Ok(None);
        }
        path = dir_of(&path).join(path.read_link()?);
    }
    Err(rustix::io::Errno::LOOP.into())
}

fn dir_of(file: &Path) -> &Path {
    file.parent().filter(|dir| !dir.as_os_str().is_empty()).unwrap_or(Path::new("."))
}

/// Syncs a regular file; skips pipes and devices. Some file systems report a full disk only at the sync.
fn sync(file: &File) -> io::Result<()> {
    if file.metadata()?.is_file() { file.sync_all() } else { Ok(()) }
}

fn failed(path: &Path, error: &io::Error) -> Failure {
    Failure::file("write", Path::new(&name(path)), error)
}

#[cfg(test)]
mod tests {
    //! Tests of writing to a user-named file (command-line rule 10), with pipes and symlinks in a temporary directory.

    use std::os::fd::AsRawFd as _;
    use std::os::unix::fs::symlink;

    use rustix::fs::{CWD, Mode, OFlags};

    use super::*;

    fn write(path: &Path, content: &str) -> Outcome<()> {
        Destination::open(path)?.write(content.as_bytes())
    }

    #[test]
    fn a_link_stays_and_its_file_is_whole_or_unchanged() -> io::Result<()> {
        let dir = tempfile::tempdir()?;
        let (link, file) = (dir.path().join("link"), dir.path().join("file"));
        symlink("file", &link)?;
        for content in ["created", "replaced"] {
            write(&link, content).unwrap();
            assert_eq!(fs::read_to_string(&file)?, content);
        }
        Destination::open(&link).unwrap().begin().unwrap().write_all(b"half")?;
        assert_eq!(fs::read_to_string(&file)?, "replaced");
        assert!(link.is_symlink() && file.metadata()?.mode() & 0o077 == 0);
        assert_eq!(fs::read_dir(&dir)?.count(), 2, "nothing is left aside");
        assert!(Destination::regular(&link).is_err() && Destination::regular(&file).is_ok());

        symlink("circle", dir.path().join("circle"))?;
        assert!(write(&dir.path().join("circle"), "").is_err() && write(dir.path(), "").is_err());
        Ok(())
    }

    #[test]
    fn a_pipe_stays_and_a_reader_that_has_gone_is_an_error() -> io::Result<()> {
        let dir = tempfile::tempdir()?;
        let pipe = dir.path().join("pipe");
        rustix::fs::mkfifoat(CWD, &pipe, Mode::RWXU)?;
        let flags = OFlags::RDONLY | OFlags::NONBLOCK | OFlags::CLOEXEC;
        let mut reader = File::from(rustix::fs::open(&pipe, flags, Mode::empty())?);
        let destination = Destination::open(&pipe).unwrap();
        destination.write(b"a").unwrap();
        assert_eq!(io::Read::read(&mut reader, &mut [0; 9])?, 1);
        drop(reader);
        // A child process forked by another test may briefly keep the pipe's read end open. Write more than the pipe
        // can buffer, so that the write fails even then.
        let failure = destination.write(&vec![0; 2 << 20]).unwrap_err();
        assert!(failure.help.unwrap().contains("incomplete"));
        assert!(pipe.metadata()?.file_type().is_fifo());
        Ok(())
    }

    #[test]
    fn the_file_behind_a_descriptor_is_written_in_place() -> io::Result<()> {
        let mut log = tempfile::NamedTempFile::new()?;
        log.write_all(b"old ")?;
        write(Path::new(&format!("/proc/self/fd/{}", log.as_raw_fd())), "new").unwrap();
        assert_eq!(fs::read_to_string(&log)?, "old new");
        Ok(())
    }
}
