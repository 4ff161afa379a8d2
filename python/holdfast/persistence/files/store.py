"""The store in a directory."""

from __future__ import annotations

import builtins
import os
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Any, Callable

from holdfast.persistence.backend import Absent, Filter, Head
from holdfast.persistence.errors import StoreError, UnissuedId
from holdfast.persistence.files import next_id
from holdfast.persistence.files.directory import Directory
from holdfast.persistence.ids import IdBlocks
from holdfast.persistence.objects import ObjectStore
from holdfast.persistence.per_process import PerProcess
from holdfast.persistence.record import Record, Stored, own_metadata, split
from holdfast.persistence.tree import Growing
from holdfast.persistence.uri import Uri

_BLOCK = 64
"""The number of ids leased at a time. Each lease costs two syncs."""


class FilesystemStore(ObjectStore):
    """A store of objects in a directory, which is created by the first save.

    Each object is one file, named by its id, which is written to a temporary place, synced and
    renamed. A save is atomic, however many objects it writes, and durable once it has returned; no
    reader sees a part of it. Loads and lists show the store at one moment. Saves wait while a load
    or a list is running, and vice versa. A call in a signal handler raises ``RuntimeError`` if the
    interrupted call holds the directory's lock.

    If an older copy of the directory is restored, ids are still not issued twice, unless the wall
    clock was set back in the meantime.

    Args:
        directory: Its path, or a URI such as ``file:///var/lib/jobs``.
        options: See :class:`~holdfast.persistence.objects.ObjectStore`.

    Raises:
        BadUri: The URI does not name a local directory.
        StoreError: The system is Windows.
    """

    def __init__(self, directory: str | os.PathLike[str] | Uri, **options: Any) -> None:
        if sys.platform == "win32":
            raise StoreError(
                "a store in files needs flock, which Windows does not have; use a holdfast:// store"
            )
        uri = directory if isinstance(directory, Uri) else None
        path = Path(_path_of(uri) if uri else os.fspath(directory))  # type: ignore[arg-type]
        super().__init__(_Files(path), **options)
        self.path = path
        self.url = uri or Uri.parse(self.name)


class _Files:
    """The backend in a directory."""

    def __init__(self, path: Path) -> None:
        self.name = f"file://{path}"
        self._directory = Directory(path)
        self._blocks = PerProcess(IdBlocks)
        self._has_swept = False

    @property
    def identity(self) -> str:
        return self.name

    def lease(self, count: int) -> builtins.list[int]:
        blocks = self._blocks.get()
        taken = blocks.take(count)
        if taken is None:
            with self._directory.writing() as directory:
                leased = next_id.lease(directory, max(count, _BLOCK))
            taken = list(leased[:count])
            blocks.keep(leased[count:])
        return taken

    def reserve(self, count: int) -> None:
        with self._directory.writing() as directory:
            self._blocks.get().keep(next_id.lease(directory, count))

    def put(self, records: builtins.list[tuple[int, Record]]) -> None:
        with self._directory.staged(records) as staged, self._directory.writing() as directory:
            upcoming = next_id.upcoming(directory)
            for id_, _ in records:
                if id_ >= upcoming:
                    raise UnissuedId(str(id_), self.name)
            directory.commit(staged, records[0][0] if len(records) == 1 else None)
            if not self._has_swept:
                self._has_swept = True
                directory.sweep()

    def fetch(self, root: int, is_here: Callable[[int], bool]) -> dict[int, Stored]:
        tree = Growing(root, is_here)
        with self._directory.reading() as directory:
            while tree.wanted:
                level = []
                for id_ in tree.wanted:
                    record = directory.object(id_) if directory else None
                    if record is None:
                        raise Absent(id_, tree.parent(id_))
                    level.append(split(id_, record))
                tree.grow(level)
        return tree.objects

    def missing(self, ids: set[int]) -> set[int]:
        with self._directory.reading() as directory:
            return {id_ for id_ in ids if directory is None or not directory.has(id_)}

    def remove(self, id_: int) -> None:
        # Do not create a missing directory just to remove an object.
        with self._directory.reading() as directory:
            is_there = directory is not None
        if is_there:
            with self._directory.writing() as locked:
                locked.remove(id_)

    def list(self, wanted: Filter) -> builtins.list[Head]:
        found = []
        with self._directory.reading() as directory:
            for id_ in directory.ids() if directory else ():
                head = directory.head(id_) if directory else None
                if head and wanted.passes(head.class_name, own_metadata(head.metadata)):
                    found.append(head)
        return found

    def heads(self, wanted: Filter) -> Iterator[Head]:
        return iter(self.list(wanted))


def _path_of(uri: Uri) -> str:
    if uri.authority not in ("", "localhost"):
        host = uri.authority
        raise uri.bad(f"it names the host {host!r}, but files are local; write file:///PATH")
    for name, _ in uri.query:
        raise uri.bad(f"unknown parameter {name!r}")
    if not uri.path:
        raise uri.bad("it has no path; write file:///PATH")
    return uri.path
