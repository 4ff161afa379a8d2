"""The *grants* under which code runs: claims and locks whose fences its writes inherit.

``holdfast lock`` and ``changesource claim`` list theirs in ``HOLDFAST_GRANTS``, outermost first.
Those of ``with`` blocks and turns are in ``scope`` and ``lapses``. ``fences`` puts them on a write.

A lock of the environment is *detached* while this process is outside the session of its command, as
a daemon is. It is dropped once its holder has released it, but never if it was lost.

Invariants:
- Whether a lock is detached is asked each time, because a daemon may make its client before it
  leaves the session.
- A malformed list is an error. Ignoring it would leave writes unfenced.
"""

from __future__ import annotations

import json
import os
import sys
from typing import TYPE_CHECKING

from holdfast._wire.common_pb2 import Fence
from holdfast.errors import BadRequest, Reason

if TYPE_CHECKING:
    from collections.abc import Sequence
    from contextvars import Token

    from holdfast._engine.engine import Engine
    from holdfast._engine.life import Life
    from holdfast.errors import Refused

VARIABLE = "HOLDFAST_GRANTS"
WAY_OUT = "a write that needs no owner can use `with holdfast.unfenced():`"


class Grant:
    """A claim or a lock. Unless a subclass says otherwise, it is never dropped.

    Args:
        cluster: the cluster that has granted it.
        namespace: its namespace.
        fence: what a write carries.
        origin: its name in messages.
    """

    was_refused = False
    """Whether the cluster has refused its fence."""

    def __init__(self, cluster: str, namespace: str, fence: Fence, origin: str) -> None:
        self.cluster = cluster
        self.namespace = namespace or "default"
        self.fence = fence
        self.origin = origin
        self.name = (self.namespace, fence.lock, fence.changesource_id)
        """What all grants of its lock or change source have in common."""
        self._is_dropped = False

    @property
    def endpoints(self) -> Sequence[str]:
        """The addresses at which its holder has reached the cluster."""
        raise NotImplementedError

    @property
    def is_detached(self) -> bool:
        """Whether it is a lock of the environment, and this process has left its session."""
        return False

    @property
    def has_ended(self) -> bool:
        """Whether this process knows that it is no longer held."""
        return self.was_refused

    @property
    def is_open(self) -> bool:
        """Whether this program has got it, and has not let go of it. It may be lost."""
        return False

    @property
    def is_dropped(self) -> bool:
        """Whether writes no longer inherit it."""
        return self._is_dropped

    @property
    def advice(self) -> str:
        """Why a refused write has inherited it, and the way out; empty if that is obvious."""
        return WAY_OUT

    async def drop_if_released(self, refusal: Refused) -> None:
        """Drops it if this refusal of its fence shows only that the code has outlived it."""
        self._is_dropped |= is_released(refusal) and self.is_detached


class Inherited(Grant):
    """A grant of the environment."""

    def __init__(self, entry: dict[str, object]) -> None:
        cluster, namespace, name = (_text(entry, key) for key in ("cluster", "namespace", "name"))
        kind, token = entry.get("kind"), _number(entry, "fence", 64)
        self._session: object = None
        if kind == "claim":
            fence = Fence(changesource_id=_number(entry, "source", 63), token=token)
            super().__init__(cluster, namespace, fence, f"the claim of {name}")
        elif kind == "lock":
            self._session = entry.get("session")
            if type(self._session) is not int:
                raise ValueError("a lock has no number in 'session'")
            super().__init__(cluster, namespace, Fence(lock=name, token=token), f"lock {name}")
        else:
            raise ValueError(f"a grant has the kind {kind!r}")
        endpoints = entry.get("endpoints", [])
        if not isinstance(endpoints, list) or not all(isinstance(one, str) for one in endpoints):
            raise ValueError("a grant has no list of texts in 'endpoints'")
        self._endpoints: list[str] = endpoints

    @property
    def endpoints(self) -> Sequence[str]:
        return self._endpoints

    @property
    def is_detached(self) -> bool:
        # In doubt the write is fenced, because a needless refusal loses nothing.
        return sys.platform != "win32" and self._session not in (None, os.getsid(0))


class Held(Grant):
    """A grant that this program has got. ``_lease.held_grant`` has its kinds."""

    life: Life
    block: object = None
    """The object whose ``with`` block has it."""
    entrance: Token[None] | None = None
    """Identifies the context that has begun its block, while that still has it; see ``scope``."""
    is_left = False
    """Whether its block or turn is over."""

    @property
    def is_permanent(self) -> bool:
        """Whether its block or turn is over, and it will never be dropped."""
        return self.is_left

    @property
    def lasts_until(self) -> float:
        """A time on CLOCK_BOOTTIME before which it does not expire."""
        raise NotImplementedError

    @property
    def open_until(self) -> str:
        """What the program must do to take it out of the net, for messages."""
        raise NotImplementedError

    def note_close(self, engine: Engine, namespace: str | None) -> None:
        """Called when any client is closed, for one namespace or for all."""


def is_released(refusal: Refused) -> bool:
    """Whether the cluster says that the holder of a refused lock has released it."""
    return refusal.fields.get("lost") == "false"


def from_environment() -> tuple[Grant, ...]:
    """The grants of this process, outermost first.

    Raises:
        BadRequest: the variable is malformed.
    """
    try:
        entries = json.loads(os.environ.get(VARIABLE) or "[]")
        if not isinstance(entries, list) or not all(isinstance(one, dict) for one in entries):
            raise ValueError("it is not a list of objects")
        return tuple(map(Inherited, entries))
    except (ValueError, RecursionError) as error:
        advice = "only `holdfast lock` and `holdfast changesource claim` should set it"
        raise BadRequest(
            Reason.BAD_REQUEST, f"{VARIABLE} is malformed: {error}; {advice}"
        ) from None


def _text(entry: dict[str, object], key: str) -> str:
    value = entry.get(key)
    if not isinstance(value, str) or not value:
        raise ValueError(f"a grant has no text in {key!r}")
    return value


def _number(entry: dict[str, object], key: str, bits: int) -> int:
    text = _text(entry, key)
    if not (text.isascii() and text.isdigit() and 0 < int(text) < 1 << bits):
        raise ValueError(f"a grant has {text!r} in {key!r}")
    return int(text)
