"""Stores JSON records of any size in one object of the cluster.

A record is compressed, and cut into pieces with the keys ``NAME-INDEX-COUNT``. It counts only when
all of them are there. Each piece is a JSON string, as exports and ``/v1`` expect of a value.
"""

from __future__ import annotations

import base64
import json
import re
import zlib
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Any, TypeVar

from twisted.internet import defer

from holdfast._engine import task
from holdfast.errors import LimitReached, NotFound, Reason
from holdfast.state import State
from holdfast.twisted import deferred_of

if TYPE_CHECKING:
    from collections.abc import Coroutine, Sequence

    from holdfast._engine.context import Context
    from holdfast.changesources import Fence

T = TypeVar("T")

CLASS = "holdfast.buildbot.Standby"
FORMAT = 1
"""Rises when an earlier release could misread a record. Readers ignore unknown keys."""
PIECE_BYTES = 384 << 10
"""Half of the cluster's limit for a value, after encoding."""
RECORD_BYTES_MAX = 256 << 20
"""Limits a record before compression, and so the memory that reading one takes."""
DELETES_MAX = 32
"""How many deletes are in flight, which leaves the session room for other writes."""
_KEY = re.compile(r"([0-9a-f]{1,32})-([0-9]{4})-([0-9]{4})")


class Unreadable(Exception):
    """A record is damaged, or comes from a later release."""


@dataclass
class Record:
    """The pieces that were found under one name."""

    name: str
    count: int
    revision: int = 0
    """The revision of the record's newest piece."""
    pieces: dict[str, bytes] = field(default_factory=dict)

    @property
    def is_whole(self) -> bool:
        """Whether no piece is missing."""
        return len(self.pieces) == self.count

    def content(self) -> dict[str, Any]:
        """Returns what was packed, or raises :class:`Unreadable`."""
        inflating = zlib.decompressobj()
        try:
            data = b"".join(base64.b64decode(one[1:-1]) for one in self.pieces.values())
            content = dict(value_of(inflating.decompress(data, RECORD_BYTES_MAX)))
        except (ValueError, TypeError, RecursionError, zlib.error) as error:
            raise Unreadable(f"record {self.name} is damaged: {error}") from error
        if content.get("format") != FORMAT:
            raise Unreadable(f"record {self.name} needs a later release of Holdfast")
        return content


def text_of(value: Any) -> str:
    """Returns JSON. Buildbot also takes bytes for a text, and a set for a list."""
    return _ENCODER.encode(value)


def joined(texts: dict[str, str]) -> str:
    """Returns the JSON object whose values are these JSON texts."""
    parts = [one for key, text in texts.items() for one in (",", text_of(key), ":", text)]
    return "".join(["{", *parts[1:], "}"])


def value_of(text: str | bytes) -> Any:
    """Parses JSON of any size, without stopping the thread that renews the lease."""
    # The parser holds the interpreter's lock until it calls a function written in Python.
    return json.loads(text, object_hook=lambda one: one)


def _plain(value: Any) -> Any:
    return value.decode(errors="replace") if isinstance(value, bytes) else list(value)


_ENCODER = json.JSONEncoder(separators=(",", ":"), default=_plain)


def pack(name: str, content: dict[str, Any], **texts: str) -> dict[str, bytes]:
    """Returns the pieces of a record, by their keys.

    The name has hexadecimal digits. ``texts`` are further fields, which are JSON already.
    """
    fields = {key: text_of(one) for key, one in {"format": FORMAT, **content}.items()}
    text = joined({**fields, **texts}).encode()
    if len(text) > RECORD_BYTES_MAX:
        message = f"a record has {len(text):,} bytes; the limit is {RECORD_BYTES_MAX:,}"
        raise LimitReached(Reason.RECORD_TOO_LARGE, message, {})
    data = zlib.compress(text, 1)
    parts = [data[at : at + PIECE_BYTES] for at in range(0, len(data), PIECE_BYTES)]
    return {
        f"{name}-{index:04}-{len(parts):04}": b'"%s"' % base64.b64encode(part)
        for index, part in enumerate(parts)
    }


class Shelf:
    """One object, in the cluster to which a context is bound. Methods raise the client's errors."""

    def __init__(self, context: Context, name: str) -> None:
        self._state = State(context)
        self._name = name
        self._id = 0

    async def records(self) -> list[Record]:
        """Returns the records in the order of their names, whole or not."""
        found: dict[str, Record] = {}
        for item in await self._call(self._state.list_state(await self._find())):
            if key := _KEY.fullmatch(item.name):
                record = found.setdefault(key[1], Record(key[1], int(key[3])))
                record.pieces[item.name] = item.value
                record.revision = max(record.revision, item.mod_revision)
        return list(found.values())

    async def put(self, values: dict[str, bytes], fence: Fence | None) -> None:
        """Writes values, one after the other."""
        for key, value in values.items():
            await self._call(self._state.set(await self._find(), key, value, fence=fence))

    async def delete(self, keys: Sequence[str], fence: Fence | None) -> None:
        """Removes values."""
        for at in range(0, len(keys), DELETES_MAX):
            id_, some = await self._find(), keys[at : at + DELETES_MAX]
            calls = [self._call(self._state.delete(id_, key, fence=fence)) for key in some]
            await defer.gatherResults(calls, consumeErrors=True).addErrback(_first_error)

    async def _find(self) -> int:
        if not self._id:
            self._id = await self._call(self._state.get_object_id(self._name, CLASS))
        return self._id

    def _call(self, operation: Coroutine[Any, Any, T]) -> defer.Deferred[T]:
        return deferred_of(task.start(operation)).addErrback(self._forget_if_removed)

    def _forget_if_removed(self, failure: Any) -> Any:
        if failure.check(NotFound):
            self._id = 0
        return failure


def _first_error(failure: Any) -> Any:
    return failure.value.subFailure
