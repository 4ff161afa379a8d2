"""Loading a tree of objects, with one request for each level."""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Callable, TypeVar

from holdfast._engine import clock
from holdfast._wire import calls
from holdfast._wire import objects_pb2 as proto
from holdfast.errors import HoldfastError
from holdfast.persistence import ids
from holdfast.persistence.backend import Absent
from holdfast.persistence.cluster.link import Link, is_worth_another
from holdfast.persistence.errors import DamagedObject, UnsteadyTree
from holdfast.persistence.record import BODY_BYTES_MAX, Record, Stored, split
from holdfast.persistence.tree import Growing

if TYPE_CHECKING:
    from collections.abc import Sequence

T = TypeVar("T")

_IDS_MAX = 65_536
"""The highest number of objects in one request."""
_TRIES_MAX = 16
"""The number of attempts to load objects that keep changing."""
_ABSENT_MAX = 3
"""The number of attempts if a referenced object does not exist: it may have been removed after the
object that refers to it was read."""


def load(link: Link, root: int, is_here: Callable[[int], bool]) -> dict[int, Stored]:
    """Loads a tree as it was when its root was read, without objects that the caller has.

    Raises:
        Absent: One of its objects does not exist.
        StoreUnavailable: Never means that an object does not exist.
        UnsteadyTree: It changed during each attempt.
        DamagedObject: A response or a stored object is damaged.
    """
    absences = 0
    for _ in range(_TRIES_MAX):
        try:
            tree = _try(link, root, is_here)
        except Absent as absent:
            absences += 1
            # A missing root is final, because nothing was read before it.
            if absent.parent is None or absences == _ABSENT_MAX:
                raise
            continue
        if tree is not None:
            return tree
    raise UnsteadyTree(str(root), _TRIES_MAX)


def missing(link: Link, wanted: set[int]) -> set[int]:
    """Returns those of the ids that have no object. Transfers no bodies.

    Raises:
        StoreUnavailable: Never means that an object does not exist.
    """
    asked, left = list(wanted), set(wanted)
    for start in range(0, len(asked), _IDS_MAX):
        left.difference_update(_ask(link, asked[start : start + _IDS_MAX], _existing))
    return left


def _try(link: Link, root: int, is_here: Callable[[int], bool]) -> dict[int, Stored] | None:
    """Returns the tree, or None if it changed in the meantime."""
    tree = Growing(root, is_here)
    at: int | None = None
    while wanted := tree.wanted:
        fetched = []
        for start in range(0, len(wanted), _IDS_MAX):
            asked = wanted[start : start + _IDS_MAX]
            level = _fetch(link, asked)
            at = level.revision if at is None else at
            for id_ in asked:
                if id_ not in level.found:
                    raise Absent(id_, tree.parent(id_))
                made, record = level.found[id_]
                # An object unchanged since `at` belongs to the same snapshot.
                if made > at:
                    return None
                fetched.append(split(id_, record))
        tree.grow(fetched)
    return tree.objects


def _fetch(link: Link, asked: Sequence[int]) -> _Level:
    """Fetches objects at one revision."""
    return _ask(link, asked, _receive)


def _ask(link: Link, asked: Sequence[int], receive: Callable[[Link, Sequence[int]], T]) -> T:
    """Reads one stream with ``receive``. If the stream breaks, tries again on any node."""
    began = clock.monotonic()
    while True:
        try:
            return receive(link, asked)
        except DamagedObject:
            raise
        except HoldfastError as error:
            # Retry a broken stream. An unreachable cluster has already used up the timeout.
            has_passed = clock.monotonic() - began >= link.location.wait
            if has_passed or not is_worth_another(error):
                link.explain(began, error)


def _existing(link: Link, asked: Sequence[int]) -> list[int]:
    namespace = link.location.namespace
    request = proto.LoadObjectsRequest(namespace=namespace, ids=asked, only_records=True)
    parts = link.parts(calls.LOAD_OBJECTS, request)
    return [piece.record.id for part in parts for piece in part.pieces if piece.HasField("record")]


def _receive(link: Link, asked: Sequence[int]) -> _Level:
    request = proto.LoadObjectsRequest(namespace=link.location.namespace, ids=asked)
    level = _Level()
    for part in link.parts(calls.LOAD_OBJECTS, request):
        level.revision = part.header.revision
        for piece in part.pieces:
            level.take_in(piece)
    level.close()
    return level


@dataclass
class _Level:
    """The objects of one level, as their pieces arrive."""

    revision: int = 0
    found: dict[int, tuple[int, Record]] = field(default_factory=dict)
    """The existing objects by their ids, each with the revision of its last change."""
    _open: proto.ObjectRecord | None = None
    """The object whose body is arriving."""
    _body: list[bytes] = field(default_factory=list)
    _left: int = 0

    def take_in(self, piece: proto.LoadPiece) -> None:
        kind = piece.WhichOneof("piece")
        if kind == "record":
            self.close()
            record = piece.record
            if not ids.is_id(record.id) or record.body_bytes > BODY_BYTES_MAX:
                raise _damaged(
                    f"object {record.id} has a body of {record.body_bytes} bytes, above the limit"
                )
            self._open, self._body, self._left = record, [], record.body_bytes
        elif kind == "body":
            self._body.append(piece.body)
            self._left -= len(piece.body)
            if self._open is None or self._left < 0:
                raise _damaged("a body is larger than announced")
        elif kind == "missing_id":
            self.close()

    def close(self) -> None:
        """Completes the object whose body was arriving."""
        record = self._open
        if record is None:
            return
        if self._left:
            raise _damaged(f"object {record.id} arrived without its last {self._left} bytes")
        kept = Record(record.class_name, dict(record.metadata), b"".join(self._body))
        self.found[record.id] = record.mod_revision, kept
        self._open = None


def _damaged(how: str) -> DamagedObject:
    return DamagedObject("the response of a node", how)
