"""Warnings about locks that are withheld or used in odd ways. On the package's thread only."""

from __future__ import annotations

import functools
import logging
import math
import shlex
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from holdfast._lease.lock_request import Request
    from holdfast.lease import LeaseHolder

log = logging.getLogger("holdfast")

_WARNINGS_MAX = 1024
"""How many warnings are remembered, so that they are not repeated."""

# The leases under which blocking calls have got locks, by cluster, namespace and name.
_holders: dict[tuple[str | None, str, str], set[LeaseHolder]] = {}


def note_grant(lease: LeaseHolder, request: Request) -> None:
    """Remembers a thread's grant until it ends."""
    if request.thread is None:
        return
    key = _key(lease, request)

    def forget(_: object) -> None:
        _holders[key].remove(lease)
        if not _holders[key]:
            del _holders[key]

    _holders.setdefault(key, set()).add(lease)
    lease.life.lost.waiter().add_done_callback(forget)


def check_wait(lease: LeaseHolder, request: Request) -> None:
    """Warns if a thread waits for a lock that it holds, in the cluster of this lease."""
    holders = list(_holders.get(_key(lease, request), ()))
    if request.thread and any(one.user == request.thread and one.is_live for one in holders):
        _warn_once(
            lease.renewer.namespace,
            f"a thread waits for lock {request.name!r}, which it already holds; "
            "locks are not reentrant",
        )


def note_withheld(namespace: str, request: Request, seconds: float) -> None:
    """Warns that a lock is withheld. A caller that keeps asking is warned as the time shrinks."""
    minutes = math.ceil(seconds / 60)
    left = f"{minutes} min" if minutes <= 10 else f"{math.ceil(minutes / 60)} h"
    _warn_once(
        namespace,
        f"lock {request.name!r} is withheld for up to {left}: a holder from before the cluster was "
        "restored, recovered or moved may still run. If it has ended, run "
        f"holdfast lock release --withheld --namespace={shlex.quote(namespace or 'default')}",
    )


def check_shared_object(namespace: str, request: Request) -> None:
    """Warns if callers take turns on one object, although its lock has room for several."""
    slots = request.slots if isinstance(request.slots, int) else len(request.slots)
    if request.shared:
        options = "shared=True"
    elif slots > 1:
        options = "slots=..."
    elif not request.exclusive and (request.capacity or 0) >= 2 * (request.weight or 1):
        options = "capacity=..."
    else:
        return
    _warn_once(
        namespace,
        f"threads or tasks take turns on one object of lock {request.name!r}; "
        f"to hold it together, each needs its own client.locks.hold({options})",
    )


def _key(lease: LeaseHolder, request: Request) -> tuple[str | None, str, str]:
    return lease.renewer.cluster, lease.renewer.namespace, request.name


@functools.lru_cache(maxsize=_WARNINGS_MAX)
def _warn_once(_namespace: str, message: str) -> None:
    log.warning("%s", message)
