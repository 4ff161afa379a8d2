"""The *grants* under which code runs: claims and locks whose fences its writes inherit.

``holdfast lock`` and ``changesource claim`` list theirs in ``HOLDFAST_GRANTS``, outermost first.
Those of ``with`` blocks and turns are in ``scope``. ``fences`` puts both on a write.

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

    from holdfast._engine.context import Context
    from holdfast.errors import Refused

VARIABLE = "HOLDFAST_GRANTS"


class Grant:
    """A claim or a lock. Unless a subclass says otherwise, it is never dropped.

    Args:
        cluster: the cluster that has granted it.
        namespace: its namespace.
        fence: what a write carries.
        origin: its name in messages.
    """

    block: object = None
    """The object whose ``with`` block has it."""

    def __init__(self, cluster: str, namespace: str, fence: Fence, origin: str) -> None:
        self.cluster = cluster
        self.namespace = namespace or "default"
        self.fence = fence
        self.origin = origin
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
    def is_dropped(self) -> bool:
        """Whether writes no longer inherit it. That is final."""
        return self._is_dropped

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
    """A grant that this program has got, through a context that is bound to its cluster."""

    def __init__(self, context: Context, fence: Fence, origin: str) -> None:
        super().__init__(context.cluster or "", context.namespace, fence, origin)
        self._engine = context.engine

    @property
    def endpoints(self) -> Sequence[str]:
        return [one.address for one in self._engine.runtime.pool.in_order()]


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
