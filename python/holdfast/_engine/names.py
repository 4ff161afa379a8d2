"""Looks up host names, so that a slow or failing name server hardly delays a known node.

Each use of a name starts a lookup, unless one is running. The lookup has a daemon thread, so it
finishes even if its caller has given up, and delays no exit. Until it succeeds, the last good
addresses serve. The Rust client follows the same rule.
"""

from __future__ import annotations

import codecs
import contextlib
import os
import socket
from functools import lru_cache
from typing import Any

from holdfast._engine import clock, loop, task

_FRESH_SECONDS = 0.2
"""How long after the start of a lookup a caller still prefers its answer to the last one."""
_NAMES_MAX = 1024
"""Most names remembered. A cluster has far fewer, but its nodes may come and go."""

# `getaddrinfo` and TLS would import it at their first use.
codecs.lookup("idna")

Addresses = list[tuple[int, Any]]
"""Pairs of an address family and a socket address."""


def of(host: str) -> Name:
    """What this process knows about a host. A forked child lacks its parent's lookups."""
    return _of(os.getpid(), host)


class Name:
    """A host name or a numeric address. Loop thread only."""

    def __init__(self, host: str) -> None:
        self._host = host
        self._addresses: Addresses = []
        self._error = ""
        self._running: task.Signal[bool] | None = None
        self._began = 0.0
        with contextlib.suppress(OSError, UnicodeError):
            self._addresses = self._resolve(socket.AI_NUMERICHOST)
        self._is_numeric = bool(self._addresses)

    @property
    def is_new(self) -> bool:
        """Whether the first lookup has yet to end."""
        return not self._addresses and not self._error

    async def look_up(self, port: int, seconds: float) -> Addresses:
        """Returns at least one address.

        Raises:
            OSError: the host was never found, and is not found within ``seconds``.
        """
        await self.refresh(seconds)
        if not self._addresses:
            raise OSError(self._error or "cannot look up its name: no answer")
        return [(family, (at[0], port, *at[2:])) for family, at in self._addresses]

    async def refresh(self, seconds: float) -> None:
        """Waits up to ``seconds`` for a lookup, but only briefly if an address is known."""
        if self._is_numeric:
            return
        running = self._running or self._start()
        if self._addresses:
            seconds = max(0.0, self._began + _FRESH_SECONDS - clock.monotonic())
        await running.wait(seconds)

    def _start(self) -> task.Signal[bool]:
        running: task.Signal[bool] = task.Signal()
        self._running, self._began, here = running, clock.monotonic(), loop.here()

        def finish(addresses: Addresses, error: str) -> None:
            self._running, self._addresses = None, addresses or self._addresses
            self._error = f"{self._host}: {error}"
            running.tell(True)

        def ask() -> None:
            addresses, error = [], "it has no address"
            try:
                addresses = self._resolve(0)
            except (OSError, UnicodeError) as failure:
                error = getattr(failure, "strerror", None) or str(failure)
            finally:
                here.call_soon(lambda: finish(addresses, error))

        try:
            loop.start_thread(ask, "holdfast-resolve")
        except RuntimeError as error:
            finish([], str(error))
        return running

    def _resolve(self, flags: int) -> Addresses:
        infos = socket.getaddrinfo(self._host, None, type=socket.SOCK_STREAM, flags=flags)
        return [(info[0], info[4]) for info in infos]


@lru_cache(maxsize=_NAMES_MAX)
def _of(_pid: int, host: str) -> Name:
    return Name(host)
