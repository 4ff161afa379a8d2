"""What a started standby must know of uWSGI, which embeds Python and forks in C."""

from __future__ import annotations

import os
import sys
from typing import Any, Callable

from holdfast._engine import green

_OFF = (b"false", b"off", b"no", b"0")
"""The values that switch an option off."""


def check_start() -> None:
    """Raises RuntimeError if uWSGI is about to do something that running threads do not survive.

    It forks without telling Python, so a worker hangs if a thread of the parent had the GIL. And
    ``gevent-monkey-patch`` patches only after the application has been loaded.
    """
    server = _server()
    if server is None:
        return
    if _will_fork(server):
        raise RuntimeError(
            "a master cannot start in uWSGI's parent process, where it can hang the workers; "
            "set lazy-apps, so that each worker loads the application"
        )
    if _will_patch(server):
        raise RuntimeError(
            "a master cannot start before uWSGI has applied gevent-monkey-patch, which would hang "
            "its threads; set gevent-early-monkey-patch instead"
        )


def at_exit(function: Callable[[], None]) -> None:
    """Runs a function at the end of a worker, before the application's own ``uwsgi.atexit``.

    That is the only hook that a worker with gevent runs: it skips Python's ``atexit``.
    """
    server = _server()
    if server is not None and not isinstance(hook := getattr(server, "atexit", None), _Chain):
        server.atexit = _Chain(function, hook)


class _Chain:
    def __init__(self, first: Callable[[], None], then: Callable[[], object] | None) -> None:
        self._first = first
        self._then = then

    def __call__(self) -> None:
        try:
            self._first()
        finally:
            if self._then is not None:
                self._then()


def _will_fork(server: Any) -> bool:
    if parent := server.masterpid():
        return bool(parent == os.getpid())
    # Without `master`, this process becomes the first worker, and forks any others.
    return bool(server.worker_id() == 0 and server.numproc > 1)


def _will_patch(server: Any) -> bool:
    is_asked = server.opt.get("gevent-monkey-patch", b"0") not in _OFF
    return bool(server.loop) and is_asked and not green.is_patched()


def _server() -> Any:
    """The module that uWSGI embeds. A program may have its own module of that name."""
    module = sys.modules.get("uwsgi")
    return module if hasattr(module, "masterpid") else None
