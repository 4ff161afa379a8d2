"""Keeps the site's listening sockets, so that connections wait while no master accepts.

A master names a socket by its family and address, as JSON.
"""

from __future__ import annotations

import contextlib
import errno
import json
import os
import socket
import stat
from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from collections.abc import Collection

BACKLOG = 4096
"""The listen backlog. Twisted's 50 would not hold the hooks and workers of a takeover."""
UNUSED_S = 2.0
"""How long a socket stays open without a user, in seconds. A service may open it a little later."""


def name_of(family: int, address: str, port: int = 0) -> str:
    """Returns the name of a socket. The address of a Unix socket is its path."""
    return json.dumps([family, address, port])


def inherited() -> range:
    """Returns the sockets that systemd has opened for this process; see sd_listen_fds(3)."""
    is_mine = os.environ.get("LISTEN_PID") == str(os.getpid())
    return range(3, 3 + (int(os.environ.get("LISTEN_FDS", "0")) if is_mine else 0))


class Sockets:
    """The open sockets."""

    def __init__(self) -> None:
        self._open: dict[str, socket.socket] = {}
        self._unused_s: dict[str, float] = {}
        self.renewals = 0
        """How often a deleted Unix socket was made again."""

    def lend(self, name: str, mode: int, needed: Collection[str] | None) -> socket.socket:
        """Returns a socket, which is opened if necessary. ``mode`` is that of a Unix socket.

        With ``needed``, other sockets on the same port are closed if they are in the way.

        Raises:
            OSError: the address cannot be used.
        """
        family, address, port = json.loads(name)
        if name in self._open and _is_file(family, address) and not os.path.lexists(address):
            deleted, self._open[name] = self._open[name], _listen(family, address, port, mode)
            deleted.close()
            self.renewals += 1
        if name not in self._open:
            try:
                self._open[name] = _listen(family, address, port, mode)
            except OSError as error:
                rivals = [one for one in self._open if port and json.loads(one)[2] == port]
                if error.errno != errno.EADDRINUSE or not rivals:
                    raise
                if needed is None:
                    why = "the running master has it on another address; use reconfig for this"
                    raise OSError(errno.EADDRINUSE, why) from None
                for rival in set(rivals).difference(needed):
                    self._close(rival)
                self._open[name] = _listen(family, address, port, mode)
        self._unused_s[name] = 0.0
        return self._open[name]

    def prune(self, used: Collection[str], seconds: float) -> None:
        """Closes the sockets that have had no user for a while."""
        for name in list(self._open):
            self._unused_s[name] = 0.0 if name in used else self._unused_s[name] + seconds
            if self._unused_s[name] > UNUSED_S:
                self._close(name)

    def close(self) -> None:
        """Closes all sockets."""
        for name in list(self._open):
            self._close(name)

    def _close(self, name: str) -> None:
        del self._unused_s[name]
        with self._open.pop(name) as one:
            # A draining master may still have it. Closing alone would let connections hang.
            one.shutdown(socket.SHUT_RDWR)
        family, address, _ = json.loads(name)
        if _is_file(family, address):
            with contextlib.suppress(FileNotFoundError):
                os.unlink(address)


def _listen(family: int, address: str, port: int, mode: int) -> socket.socket:
    """Uses the same options as Twisted."""
    with contextlib.ExitStack() as on_error:
        one = on_error.enter_context(socket.socket(family))
        where: Any = address if family == socket.AF_UNIX else (address, port)
        if family == socket.AF_INET6:
            # This keeps the scope of a link-local address.
            where = socket.getaddrinfo(address, port, flags=socket.AI_NUMERICHOST)[0][4]
        if _is_file(family, address):
            _remove_if_stale(address)
        one.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        one.bind(where)
        if _is_file(family, address):
            os.chmod(address, mode)
        one.listen(BACKLOG)
        on_error.pop_all()
    return one


def _is_file(family: int, address: str) -> bool:
    return family == socket.AF_UNIX and not address.startswith("\0")


def _remove_if_stale(path: str) -> None:
    with contextlib.suppress(FileNotFoundError), socket.socket(socket.AF_UNIX) as probe:
        probe.setblocking(False)
        if stat.S_ISSOCK(os.lstat(path).st_mode) and probe.connect_ex(path) == errno.ECONNREFUSED:
            os.unlink(path)
