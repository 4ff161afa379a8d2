"""Moves GC3Pie's tasks from other stores to a cluster: ``holdfast-gc3 move``.

The directory of a session contains the URL of its store and an index with the ids of its tasks.
Both are replaced when all tasks are on the cluster, first the URL, then the index. If the command
dies in between, loading the session fails because of the old ids. In the other order, GC3Pie would
ignore the unknown ids, and the session would look empty.
"""

from __future__ import annotations

import shutil
from pathlib import Path
from typing import Any

import gc3libs.persistence
from gc3libs.session import Session
from gc3libs.url import Url

from holdfast import persistence
from holdfast.gc3.errors import ForeignId
from holdfast.gc3.store import HoldfastStore
from holdfast.gc3.url_file import read as read_url
from holdfast.persistence.copying import NewIds, copy, copy_store, replace_text
from holdfast.persistence.errors import NothingCopied, StoreError, UnloadableObject


def move(place: str, url: str) -> str:
    """Moves a session to a cluster, or copies a whole store; returns a message for the user.

    Deletes nothing. A repeated call changes nothing.

    Args:
        place: The directory of a session, or the URL or directory of a store.
        url: The URL of the store on the cluster.

    Raises:
        StoreError: Tasks cannot be loaded or saved. The session has not changed.
    """
    target = HoldfastStore(Url(url))
    if (Path(place) / Session.STORE_URL_FILENAME).exists():
        return _move_session(Path(place), target)
    ids_file = Path(f"/{Url(place).path.strip('/')}.ids")
    ids = copy_store(_Source(place), target, ids_file)
    return f"{len(ids)} objects of {place} are in {target.name}; {ids_file} lists their new ids"


def _move_session(session: Path, target: HoldfastStore) -> str:
    url_file, index_file = session / Session.STORE_URL_FILENAME, session / Session.INDEX_FILENAME
    url, index = read_url(url_file), index_file.read_text().split()
    ids = NewIds(session / "moved_ids.txt")
    source = _Source(url)
    present = {str(id_) for id_ in source.list()}
    # Its identity is known after the first call.
    target.reserve(1)
    if isinstance(source.store, HoldfastStore) and source.store.is_same(target):
        _finish(index_file, ids, target)
        return f"{session} is on {target.name}"
    # GC3Pie ignores ids without a task, too.
    index = [id_ for id_ in index if id_ in present]
    if not index:
        why = f"{index_file} lists no tasks; there are {len(present)} objects in {url}"
        raise NothingCopied(target.name, why)
    copy([source.load(id_) for id_ in index], target, ids)
    for file in (url_file, index_file):
        shutil.copyfile(file, _old(file))
    replace_text(url_file, [str(target.url)])
    _finish(index_file, ids, target)
    return (
        f"{session} is on {target.name} now, with {len(index)} tasks\n"
        f"{url} has not changed; to return to it, restore {_old(url_file)} and {_old(index_file)}"
    )


def _finish(index_file: Path, ids: NewIds, target: HoldfastStore) -> None:
    """Writes the new ids to the index of a session if it still has the old ones."""
    index = index_file.read_text()
    if not ids.are_complete and ids.new and index == _old(index_file).read_text():
        replace_text(index_file, [ids.new[id_] for id_ in index.split() if id_ in ids.new])
        ids.complete()
        return
    for id_ in index.split():
        if not target.may_have(id_):
            raise ForeignId(id_, target.name)


def _old(file: Path) -> Path:
    return file.with_name(f"{file.name}.old")


class _Source:
    """The existing store: one of GC3Pie's, or a directory of ``holdfast.persistence``.

    Args:
        place: Its URL or directory.
    """

    def __init__(self, place: str) -> None:
        self.url = Url(place)
        is_ours = self.url.scheme == "file" and Path(self.url.path, "next-id").exists()
        self.store: Any = (
            # The key in the environment is the target's.
            persistence.make_store(str(self.url), key=None)
            if is_ours
            else gc3libs.persistence.make_store(str(self.url))
        )

    def list(self) -> list[Any]:
        """The ids of all objects."""
        ids: list[Any] = self.store.list()
        return ids

    def load(self, id_: Any) -> Any:
        """Loads an object.

        Raises:
            StoreError: It cannot be loaded. Other errors of the store are converted.
        """
        try:
            return self.store.load(id_)
        except StoreError:
            raise
        except Exception as error:
            raise UnloadableObject(str(id_), f"{type(error).__name__}: {error}") from error
