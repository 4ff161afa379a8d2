"""The supervisor's one thread: waits for signals, masters and commands, and steps the site."""

from __future__ import annotations

import contextlib
import os
import selectors
import signal
import socket
import time
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any, Callable

from holdfast.buildbot.supervisor import answers, directory
from holdfast.buildbot.supervisor.site import Site
from holdfast.buildbot.supervisor.wire import Channel, Failure

if TYPE_CHECKING:
    from collections.abc import Iterator

    from holdfast.buildbot.supervisor.occupancy import Occupancy

STEP_S = 0.5
"""The longest wait for an event, in seconds."""
STEP_MAX_S = 1.0
"""A longer step counts as this long: the masters may have been suspended with the supervisor."""
CALLERS_MAX = 64
"""Further commands wait in the socket's queue."""
PROGRESS_S = 10.0
"""How often a waiting command is told why it waits, in seconds."""


@dataclass(eq=False)
class _Caller:
    channel: Channel
    answer: answers.Answer | None = None
    told_at: float = 0.0


class Server:
    """Runs a site. ``path`` is the site's directory, as given to ``start``."""

    def __init__(self, occupancy: Occupancy, path: str) -> None:
        self._site = Site(occupancy.lock, path, is_foreground=occupancy.is_foreground)
        self._occupancy = occupancy
        self._callers: list[_Caller] = []
        self._signals, self._signalling = socket.socketpair()
        self._has_notified = False
        for end in (self._signals, self._signalling):
            end.setblocking(False)
        signal.set_wakeup_fd(self._signalling.fileno())
        for name in ("SIGCHLD", "SIGHUP", "SIGINT", "SIGTERM", "SIGUSR1"):
            signal.signal(getattr(signal, name), lambda *_: None)

    def run(self) -> None:
        """Returns when the site has stopped. Raises the failure of its start."""
        site, stepped_at = self._site, time.monotonic()
        try:
            self._occupancy.announce()
            while not site.is_over:
                self._wait()
                now = time.monotonic()
                seconds, stepped_at = min(now - stepped_at, STEP_MAX_S), now
                self._occupancy.keep(seconds)
                site.step(seconds)
                self._notify()
                if not site.is_over:
                    self._answer()
        finally:
            site.sockets.close()
            self._occupancy.leave()
        self._answer()
        if site.generation == 0 and site.refused is not None:
            raise site.refused[1]

    def _wait(self) -> None:
        with selectors.PollSelector() as selector:
            for end, read in self._sources():
                selector.register(end, selectors.EVENT_READ, read)
            for key, _ in selector.select(STEP_S):
                try:
                    key.data()
                except EOFError:
                    # A master that has closed its end is about to be reaped, or is killed.
                    assert isinstance(key.fileobj, socket.socket), "only sockets are registered"
                    key.fileobj.close()

    def _sources(self) -> Iterator[tuple[socket.socket, Callable[[], None]]]:
        sources: list[tuple[socket.socket, Any]] = [(self._signals, self._read_signals)]
        if len(self._callers) < CALLERS_MAX:
            sources.append((self._occupancy.door, self._accept))
        for twin in self._site.twins:
            sources.append((twin.reports.socket, twin.read_reports))
            sources.append((twin.loans.socket, lambda twin=twin: twin.lend(self._site.sockets)))
        for caller in self._callers:
            sources.append((caller.channel.socket, lambda caller=caller: self._read(caller)))
        return (one for one in sources if one[0].fileno() >= 0)

    def _read_signals(self) -> None:
        for number in self._signals.recv(256):
            if number == signal.SIGHUP:
                self._site.reconfigs.ask()
            elif number != signal.SIGCHLD:
                self._site.stop(signal.SIGUSR1 if number == signal.SIGUSR1 else signal.SIGTERM)

    def _accept(self) -> None:
        with contextlib.suppress(BlockingIOError, ConnectionError):
            end = self._occupancy.door.accept()[0]
            end.setblocking(False)
            self._callers.append(_Caller(Channel(end), told_at=time.monotonic()))

    def _read(self, caller: _Caller) -> None:
        for request in caller.channel.receive():
            caller.answer = answers.to(request, self._site)

    def _answer(self) -> None:
        """Answers the waiting commands. Interrupting a command does not stop its work."""
        for caller in self._callers:
            message = self._next_message(caller)
            try:
                if message is not None:
                    caller.channel.send(message)
            except OSError:
                caller.channel.socket.close()
            if message is not None and "waiting" not in message:
                caller.channel.socket.close()
            if caller.answer is not None and caller.channel.socket.fileno() < 0:
                caller.answer.close()
        self._callers = [one for one in self._callers if one.channel.socket.fileno() >= 0]

    def _next_message(self, caller: _Caller) -> dict[str, Any] | None:
        try:
            waiting = None if caller.answer is None else next(caller.answer)
        except StopIteration as end:
            return {"result": end.value}
        except Failure as failure:
            return {"failure": failure.args}
        if waiting is None or time.monotonic() < caller.told_at + PROGRESS_S:
            return None
        caller.told_at = time.monotonic()
        return {"waiting": waiting}

    def _notify(self) -> None:
        """Tells systemd that the site has started; see sd_notify(3)."""
        path = os.environ.get("NOTIFY_SOCKET")
        if path and self._site.generation > 0 and not self._has_notified:
            self._has_notified = True
            try:
                with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as end:
                    end.sendto(b"READY=1", "\0" + path[1:] if path[0] == "@" else path)
            except OSError as error:
                directory.note(f"cannot tell systemd that the site has started: {error}")
