"""Copying objects to another store, which issues new ids for them.

# Invariants
- The copy is atomic, and does not change the source.
- The new ids are written to a file before the objects are saved. If a copy fails and is repeated,
  the objects are saved under the same ids, and none is duplicated.
"""

from __future__ import annotations

import os
from collections.abc import Iterable
from pathlib import Path
from typing import Any

from holdfast.persistence import syncing
from holdfast.persistence.envelope import Envelope
from holdfast.persistence.errors import DamagedObject, NothingCopied
from holdfast.persistence.objects import ObjectStore
from holdfast.persistence.store import make_store


def copy_all(source: str, target: str, ids_file: str | os.PathLike[str]) -> dict[str, str]:
    """Copies all objects of a store to another one, for example from a directory to a cluster.

    Needs enough memory for all of them. No program should write to the source during the copy.

    Args:
        source: The URI or path of the existing store.
        target: The URI or path of the new store.
        ids_file: The file for the new ids, with a line ``OLD NEW`` for each object. If it exists,
            the objects were copied before, and this function only returns their ids.

    Returns:
        A map from old ids to new ids.

    Raises:
        NothingCopied: The source is empty, or the file exists, but the copies do not.
        StoreError: See :meth:`~holdfast.persistence.objects.ObjectStore.save`. Repeating is safe.
    """
    new = make_store(target)
    if not isinstance(new, ObjectStore):
        raise TypeError(f"{target!r} is not a store of this package")
    return copy_store(make_store(source), new, Path(ids_file))


def copy_store(old: Any, new: ObjectStore, ids_file: Path) -> dict[str, str]:
    """As :func:`copy_all`, from any store with the methods ``list`` and ``load``."""
    ids = NewIds(ids_file)
    if ids.are_complete:
        present = set(new.list()).intersection(ids.new.values())
        if not present or ids.of != new._backend.identity:
            why = f"the copies that {ids_file} lists do not exist there; use another file"
            raise NothingCopied(new.name, why)
        return ids.new
    loaded = ((id_, old.load(id_)) for id_ in old.list())
    objects = [obj if hasattr(obj, "persistent_id") else Envelope(obj, id_) for id_, obj in loaded]
    if not objects:
        raise NothingCopied(new.name, f"{old.url} has no objects")
    copy(objects, new, ids)
    ids.complete()
    return ids.new


class NewIds:
    """A file with the new ids of copied objects.

    Until the copy is complete, its name ends with ``.part``.

    Args:
        path: The name of the complete file.

    Raises:
        DamagedObject: The file contains something else.
    """

    def __init__(self, path: Path) -> None:
        self._path = path
        self._part = path.with_name(f"{path.name}.part")
        self.are_complete = path.exists() and not self._part.exists()
        self.of = ""
        """The issuer of the new ids."""
        self.new: dict[str, str] = {}
        """Maps old ids to new ids."""
        found = self._part if self._part.exists() else path
        if found.exists():
            first, *lines = found.read_text("utf-8").splitlines() or [""]
            pairs = [line.split(" ") for line in lines]
            if not first.startswith("# ") or any(len(pair) != 2 for pair in pairs):
                raise DamagedObject(str(found), "it is not a list of new ids")
            self.of = first[2:]
            self.new = dict(pairs)

    def write(self) -> None:
        """Writes and syncs the ids, before objects are saved under them."""
        self.are_complete = False
        lines = [f"# {self.of}", *(f"{old} {new}" for old, new in self.new.items())]
        replace_text(self._part, lines)

    def complete(self) -> None:
        """Records that the copy is complete."""
        self._part.replace(self._path)
        self.are_complete = True


def replace_text(path: Path, lines: Iterable[str]) -> None:
    """Replaces the contents of a file atomically, and syncs it. A link to it stays a link."""
    path = path.resolve()
    if path.exists() and not path.is_file():
        raise OSError(f"{path} is not a regular file")
    aside = path.with_name(f"{path.name}.new")
    with aside.open("w", encoding="utf-8") as file:
        file.writelines(f"{line}\n" for line in lines)
        file.flush()
        syncing.sync(file.fileno())
    aside.replace(path)
    syncing.sync_directory(path.parent)


def copy(roots: Iterable[Any], target: ObjectStore, ids: NewIds) -> None:
    """Saves objects of another store, and all objects that they refer to, under new ids.

    The objects belong to the target afterwards. New ids that ``ids`` already contains are reused.

    Raises:
        StoreError: See :meth:`ObjectStore.save`.
    """
    objects = list(roots)
    seen = {id(obj) for obj in objects}
    for obj in objects:
        for child in target.take_apart(obj).children:
            if id(child) not in seen:
                seen.add(id(child))
                objects.append(child)
    fresh = target._backend.lease(len(objects))
    if ids.of != target._backend.identity:
        # Another cluster issues the same ids for other objects.
        ids.of, ids.new = target._backend.identity, {}
    for obj, number in zip(objects, fresh):
        old = str(obj.persistent_id)
        begun = target._number(ids.new.get(old, ""))
        target.give_id(obj, begun or number, target.class_name(obj))
        ids.new[old] = obj.persistent_id
    ids.write()
    target.save_all(objects)
