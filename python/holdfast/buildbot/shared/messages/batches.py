"""Packs Buildbot's messages into values of the cluster, and unpacks them. No clock and no IO.

A value is JSON: ``{"life": …, "n": …, "messages": [[keys, body], …]}``. ``life`` names the sender's
process and ``n`` counts its values, so a value that was written twice is delivered once. Buildbot
sends one body under several routing keys; they share an entry.

A message that is too large for one value is sent in parts, as ``{"life", "n", "part", "parts",
"text"}``. If a part is lost, the message is lost.
"""

from __future__ import annotations

import dataclasses
import datetime
import json
import secrets
from collections import deque
from typing import Any

Key = tuple[str, ...]

BATCH_BYTES = 256 << 10
"""The size limit of the messages in one value. Even when escaped as a part, they fit in 1 MiB."""
MESSAGE_BYTES_MAX = 16 << 20
"""A larger message reaches only its own master. A change with 100,000 files has about 6 MiB."""
OUTBOX_BYTES_MAX = 32 << 20
"""The size limit of unsent messages. The oldest are dropped, starting with those for browsers."""
AGE_MAX_S = 60.0
"""An older message is dropped: a late "stop this worker" would surprise its sender."""
_TIME = "\x00time"
_STEERING = {
    "changes": ("new",),
    "buildrequests": ("new", "unclaimed", "complete", "cancel"),
    "buildsets": ("new", "complete"),
    "builds": ("new", "finished"),
    "schedulers": ("updated",),
}


def encode(body: Any) -> str:
    """Returns a message as ASCII text. Raises ``TypeError`` or ``ValueError`` as ``json`` does."""
    return json.dumps(body, default=_plain, separators=(",", ":"))


def decode(text: str | bytes) -> Any:
    """Decodes the output of :func:`encode`. Times become ``datetime``, as in local messages."""
    return json.loads(text, object_hook=_rich)


@dataclasses.dataclass
class _Entry:
    keys: list[Key]
    body: str
    at: float

    @property
    def text(self) -> str:
        return f"[{json.dumps(self.keys)},{self.body}]"

    @property
    def size(self) -> int:
        # With an allowance for keys and for Python's objects.
        return len(self.body) + 256

    @property
    def is_steering(self) -> bool:
        return any(map(_is_steering, self.keys))


def _is_steering(key: Key) -> bool:
    return key[0] in ("control", "holdfast") or key[-1] in _STEERING.get(key[0], ())


class Outbox:
    """The messages of one master that are not sent yet."""

    def __init__(self) -> None:
        self._life = secrets.token_hex(8)
        self._n = 0
        self._entries: deque[_Entry] = deque()
        self._bytes = 0
        self.is_urgent = False
        """Whether a waiting message is meant for other masters, and not only for their browsers."""
        self.dropped = 0
        """The number of messages dropped because they were too old or the outbox was full."""

    def __bool__(self) -> bool:
        return bool(self._entries)

    @property
    def is_full(self) -> bool:
        """Whether enough messages are waiting to fill a value."""
        return self._bytes >= BATCH_BYTES

    def put(self, key: Key, body: str, now: float) -> None:
        """Adds a message. Raises ``ValueError`` if it is too large."""
        if len(body) > MESSAGE_BYTES_MAX:
            raise ValueError(f"it has {len(body):,} bytes; the limit is {MESSAGE_BYTES_MAX:,}")
        self.is_urgent |= _is_steering(key)
        last = self._entries[-1] if self._entries else None
        if last and last.body == body and len(last.keys) < 4 and now - last.at < 1:
            last.keys.append(key)
            return
        self._entries.append(_Entry([key], body, now))
        self._bytes += self._entries[-1].size
        if self._bytes > OUTBOX_BYTES_MAX:
            self._make_room()

    def take(self, now: float) -> list[bytes]:
        """Removes the oldest messages; returns them as one value, or as the parts of a message."""
        texts: list[str] = []
        size = 0
        while self._entries:
            entry = self._entries[0]
            if now - entry.at > AGE_MAX_S:
                self.dropped += 1
            else:
                text = entry.text
                size += len(text) + 1
                if texts and size > BATCH_BYTES:
                    break
                texts.append(text)
            self._bytes -= self._entries.popleft().size
        self.is_urgent &= bool(self._entries)
        messages = f"[{','.join(texts)}]"
        if len(messages) <= BATCH_BYTES + 1:
            return [self._value(f'"messages":{messages}')] if texts else []
        starts = range(0, len(messages), BATCH_BYTES)
        return [
            self._value(
                f'"part":{part},"parts":{len(starts)},'
                f'"text":{json.dumps(messages[start : start + BATCH_BYTES])}'
            )
            for part, start in enumerate(starts)
        ]

    def _value(self, fields: str) -> bytes:
        self._n += 1
        return f'{{"life":"{self._life}","n":{self._n},{fields}}}'.encode()

    def _make_room(self) -> None:
        """Frees half of the capacity, so that the next messages need no scan."""
        for spares_steering in (True, False):
            kept: deque[_Entry] = deque()
            for entry in self._entries:
                if self._bytes <= OUTBOX_BYTES_MAX // 2 or (spares_steering and entry.is_steering):
                    kept.append(entry)
                else:
                    self._bytes -= entry.size
                    self.dropped += 1
            self._entries = kept


class Inbox:
    """Unpacks the values of one other master."""

    def __init__(self) -> None:
        self._life: str | None = None
        self._n = 0
        self._parts: list[str] = []

    def take_in(self, value: bytes) -> list[tuple[Key, Any]]:
        """Returns the messages that a value completes. Raises ``ValueError`` if it is malformed."""
        try:
            batch = decode(value)
            is_same_life = batch["life"] == self._life
            if is_same_life and batch["n"] <= self._n:
                return []
            if not is_same_life or batch["n"] != self._n + 1:
                self._parts = []
            self._life, self._n = batch["life"], int(batch["n"])
            messages = batch["messages"] if "messages" in batch else self._assemble(batch)
            return [(tuple(key), body) for keys, body in messages for key in keys]
        except (KeyError, TypeError, OverflowError, RecursionError) as error:
            raise ValueError(f"not a batch of messages: {error!r}") from error

    def _assemble(self, batch: Any) -> Any:
        is_next = batch["part"] == len(self._parts)
        if not is_next or batch["parts"] > MESSAGE_BYTES_MAX // BATCH_BYTES + 1:
            self._parts = []
            return []
        self._parts.append(batch["text"])
        if len(self._parts) < batch["parts"]:
            return []
        parts, self._parts = self._parts, []
        return decode("".join(parts))


def _plain(value: Any) -> Any:
    if isinstance(value, datetime.datetime):
        aware = value if value.tzinfo else value.replace(tzinfo=datetime.timezone.utc)
        return {_TIME: aware.timestamp()}
    if dataclasses.is_dataclass(value) and not isinstance(value, type):
        return dataclasses.asdict(value)
    if isinstance(value, bytes):
        return value.decode(errors="replace")
    # Buildbot's own queue sends null for every other type.
    return list(value) if isinstance(value, (set, frozenset)) else None


def _rich(fields: dict[str, Any]) -> Any:
    at = fields.get(_TIME)
    if isinstance(at, float) and 0 <= at < 1e11:
        return datetime.datetime.fromtimestamp(at, datetime.timezone.utc)
    return fields
