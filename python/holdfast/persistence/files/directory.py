"""A directory of objects that several processes can change.

::

    lock                    locked with flock: shared by readers, exclusively by writers
    next-id                 the first id that was not issued yet
    1000000000000000        an object
    aside/<random>/<id>     objects that are being saved; their writer locks the directory
    commit/<id>             saved objects that have not been moved to their final place yet

# Invariants
- An object is written and synced in ``aside``. A single object is then renamed to its final place.
  Several objects are renamed together to ``commit``, as one directory, which saves all of them at
  once.
- A process that gets the lock and finds ``commit`` moves its objects to their final places first.
- Unlocked directories in ``aside`` are leftovers and are deleted.
- Acknowledged saves survive a power cut: files are synced before they are renamed, and the
  directory is synced after that.
"""

from __future__ import annotations

import ctypes
import os
import secrets
import shutil
import sys
import threading
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import BinaryIO

from holdfast.persistence import ids, syncing
from holdfast.persistence.backend import Head
from holdfast.persistence.files.format import encode_head, read_head, read_object
from holdfast.persistence.record import Record

if sys.platform != "win32":
    import fcntl

_LOCK = "lock"
_ASIDE = "aside"
_COMMIT = "commit"
_SYNCED_ONE_BY_ONE = 16
"""With more files, one call syncs the whole file system instead of each file."""

# The lock files in use, by process, thread and file: a thread must not wait for itself.
_locked: dict[tuple[int, int, int, int], BinaryIO] = {}


class Directory:
    """A directory of objects, which may not exist yet."""

    def __init__(self, path: Path) -> None:
        self.path = path

    @contextmanager
    def reading(self) -> Iterator[Locked | None]:
        """Locks the directory for reading; yields None if it does not exist.

        Waits for writers. A process that is suspended while it has the lock blocks the others.
        """
        if not self.path.exists():
            yield None
            return
        with self._lock(fcntl.LOCK_SH):
            has_commit = self._has_commit()
            if not has_commit:
                yield Locked(self.path)
        if has_commit:
            # Its writer has died. A shared lock may be lost while it is turned into an exclusive
            # one, so this takes a new lock.
            with self.writing() as locked:
                yield locked

    @contextmanager
    def writing(self) -> Iterator[Locked]:
        """Locks the directory for writing, and creates it if it does not exist."""
        _make_directories(self.path)
        with self._lock(fcntl.LOCK_EX):
            locked = Locked(self.path)
            if self._has_commit():
                locked.settle()
            yield locked

    @contextmanager
    def staged(self, records: list[tuple[int, Record]]) -> Iterator[Path]:
        """Writes and syncs objects in ``aside`` without the store's lock; cleans up at the end."""
        aside = self.path / _ASIDE
        _make_directories(aside)
        path, lock = _reserve(aside)
        try:
            one_by_one = len(records) <= _SYNCED_ONE_BY_ONE
            for id_, record in records:
                _write(path / str(id_), encode_head(id_, record), record.body, sync=one_by_one)
            if not one_by_one:
                _sync_all_of(path)
            syncing.sync_directory(path)
            yield path
        finally:
            # It is gone if the objects were saved. Otherwise, a later writer deletes what remains.
            shutil.rmtree(path, ignore_errors=True)
            _unlock(lock)

    @contextmanager
    def _lock(self, how: int) -> Iterator[None]:
        # A file object, which is closed even if Ctrl-C interrupts the last lines.
        with (self.path / _LOCK).open("a+b", buffering=0) as lock:
            found = os.fstat(lock.fileno())
            key = os.getpid(), threading.get_ident(), found.st_dev, found.st_ino
            if key in _locked and not _locked[key].closed:
                raise RuntimeError(
                    f"reentrant call of the store in {self.path}: a signal handler has interrupted "
                    "a call that has locked it; set a flag there, and make the call later"
                )
            try:
                _locked[key] = lock
                fcntl.flock(lock, how)
                yield
            finally:
                # Unlock explicitly: a child forked meanwhile shares the open file.
                fcntl.flock(lock, fcntl.LOCK_UN)
                _locked.pop(key, None)

    def _has_commit(self) -> bool:
        return (self.path / _COMMIT).exists()


class Locked:
    """A locked directory."""

    def __init__(self, path: Path) -> None:
        self._path = path

    def object(self, id_: int) -> Record | None:
        """Reads an object; returns None if it does not exist.

        Raises:
            DamagedObject: Its file is damaged.
        """
        path = self._path / str(id_)
        try:
            with path.open("rb") as file:
                return read_object(file, id_, str(path))
        except FileNotFoundError:
            return None

    def head(self, id_: int) -> Head | None:
        """Reads an object without its body; returns None if it does not exist.

        Raises:
            DamagedObject: Its file is damaged.
        """
        path = self._path / str(id_)
        try:
            with path.open("rb") as file:
                return read_head(file, id_, str(path))[0]
        except FileNotFoundError:
            return None

    def has(self, id_: int) -> bool:
        """Whether an object exists."""
        return (self._path / str(id_)).exists()

    def ids(self) -> list[int]:
        """The ids of all objects, in order. Ignores files with other names."""
        return _ids_in(self._path)

    def commit(self, staged: Path, only: int | None) -> None:
        """Saves staged objects: all of them, even if this process dies half-way.

        Args:
            staged: The directory with the objects.
            only: The id, if there is only one object.
        """
        if only is not None:
            (staged / str(only)).rename(self._path / str(only))
            self._sync()
            return
        staged.rename(self._path / _COMMIT)
        # From here on they are saved.
        self._sync()
        self.settle()

    def remove(self, id_: int) -> None:
        """Removes an object, if there is one."""
        try:
            (self._path / str(id_)).unlink()
        except FileNotFoundError:
            return
        self._sync()

    def sweep(self) -> None:
        """Deletes the directories that dead writers have left in ``aside``."""
        try:
            entries = list((self._path / _ASIDE).iterdir())
        except FileNotFoundError:
            return
        for entry in entries:
            with suppress(OSError):
                lock = os.open(entry, os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC)
                try:
                    fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
                    shutil.rmtree(entry, ignore_errors=True)
                finally:
                    os.close(lock)

    def replace_file(self, name: str, data: bytes) -> None:
        """Replaces one of the directory's own files, and syncs it."""
        # The lock keeps other processes from writing this file.
        aside = self._path / f"{name}.new"
        _write(aside, data, sync=True)
        aside.rename(self._path / name)
        self._sync()

    def file(self, name: str) -> bytes | None:
        """Reads one of the directory's own files; returns None if it does not exist."""
        try:
            return (self._path / name).read_bytes()
        except FileNotFoundError:
            return None

    def path_of(self, name: str) -> str:
        """The path of one of the directory's own files, for messages."""
        return str(self._path / name)

    def settle(self) -> None:
        """Moves committed objects to their final places."""
        commit = self._path / _COMMIT
        for id_ in _ids_in(commit):
            (commit / str(id_)).rename(self._path / str(id_))
        self._sync()
        commit.rmdir()

    def _sync(self) -> None:
        syncing.sync_directory(self._path)


def _unlock(lock: int) -> None:
    """Unlocks and closes a file. Closing is not enough, because a forked child may share it."""
    fcntl.flock(lock, fcntl.LOCK_UN)
    os.close(lock)


def _reserve(aside: Path) -> tuple[Path, int]:
    """Creates a directory with a random name and locks it."""
    while True:
        path = aside / secrets.token_hex(8)
        path.mkdir()
        try:
            lock = os.open(path, os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC)
        except FileNotFoundError:
            # Another process may have deleted it before it was locked.
            continue
        try:
            fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
            if path.stat().st_ino == os.fstat(lock).st_ino:
                return path, lock
        except (BlockingIOError, FileNotFoundError):
            pass
        os.close(lock)


def _ids_in(path: Path) -> list[int]:
    numbers = (ids.parse(name) for name in os.listdir(path))
    return sorted(number for number in numbers if number is not None)


def _make_directories(path: Path) -> None:
    """Creates a directory and its missing parents, and syncs them."""
    missing = []
    while not path.exists():
        missing.append(path)
        path = path.parent
    for directory in reversed(missing):
        try:
            directory.mkdir()
        except FileExistsError:
            continue
        syncing.sync_directory(directory.parent)


def _write(path: Path, *parts: bytes, sync: bool) -> None:
    with path.open("wb") as file:
        for part in parts:
            file.write(part)
        if sync:
            file.flush()
            syncing.sync(file.fileno())


def _sync_all_of(path: Path) -> None:
    """Syncs all files of a directory. On macOS, the directory's own sync completes that.

    On Linux, one call for the whole file system is much cheaper than thousands of calls, and since
    Linux 5.8 it reports write errors (``syncfs(2)``).
    """
    directory = os.open(path, os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC)
    try:
        syncfs = getattr(ctypes.CDLL(None, use_errno=True), "syncfs", None)
        if syncfs is not None:
            if syncfs(directory) != 0:
                number = ctypes.get_errno()
                raise OSError(number, os.strerror(number), str(path))
            return
    finally:
        os.close(directory)
    for entry in path.iterdir():
        with entry.open("rb") as file:
            os.fsync(file.fileno())
