"""A TCP proxy that injects faults on demand, and counts its traffic.

It runs on a separate thread in the test's process. Each direction is controlled separately.
"""

from __future__ import annotations

import contextlib
import enum
import math
import random
import selectors
import socket
import threading
import time
from collections.abc import Callable
from dataclasses import dataclass, field

from tests.support.ports import reserved
from tests.support.scale import HANG


class Flow(enum.Enum):
    """What the proxy does with the bytes in one direction."""

    PASS = "pass"
    """Bytes are forwarded."""
    HOLD = "hold"
    """Bytes are held until the flow changes."""
    DROP = "drop"
    """Bytes are discarded, so their receiver waits forever."""


@dataclass(eq=False)
class _Pair:
    client: socket.socket
    server: socket.socket
    # Bytes read but not yet written, by destination socket.
    waiting: dict[socket.socket, bytearray] = field(default_factory=dict)


class Proxy:
    """A proxy in front of one address. Closes all its connections when it ends.

    Args:
        target: ``host:port``, which need not be listening yet.
        seed: the random seed for losses.
        port: the port to listen on, reserved by the caller. 0: the proxy reserves one.
    """

    def __init__(self, target: str, seed: int = 0, port: int = 0) -> None:
        host, _, digits = target.rpartition(":")
        self._target = (host, int(digits))
        self._owned = contextlib.ExitStack()
        # Reserved, so that it is still free when the proxy listens again.
        port = port or self._owned.enter_context(reserved([0]))[0]
        self._listener = socket.create_server(("127.0.0.1", port))
        self._woken, self._waker = map(self._owned.enter_context, socket.socketpair())
        self._own = self._listener.getsockname()
        self._selector = selectors.DefaultSelector()
        self.address = f"127.0.0.1:{self._own[1]}"
        self.up = Flow.PASS
        """From clients to the server. Set it at any time."""
        self.down = Flow.PASS
        """From the server to clients. Set it at any time."""
        self.loss = 0.0
        """The probability of losing a piece of a request or reply, by breaking its connection."""
        self.delay = 0.0
        """How long each piece is held back, in seconds."""
        self.connections = 0
        """How many were accepted so far."""
        self.bytes_up = 0
        """The number of bytes that clients have sent, whether forwarded or not."""
        self.hold_beyond = math.inf
        """When `bytes_up` is more than this, `up` becomes `Flow.HOLD`."""
        self._random = random.Random(seed)
        self._pairs: list[_Pair] = []
        self._commands: list[Callable[[], None]] = []
        self._has_ended = threading.Event()
        self._thread = threading.Thread(target=self._run, name="proxy", daemon=True)
        self._thread.start()

    def __enter__(self) -> Proxy:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def holds_up(self) -> bool:
        """Whether bytes from a client to the server are held at this moment."""
        return any(pair.waiting[pair.server] for pair in list(self._pairs))

    def cut(self) -> None:
        """Breaks all connections; new ones can be made. Returns when it is done."""
        self._obey(self._drop_all)

    def lead_to(self, target: str) -> None:
        """Breaks all connections. New ones lead to another address and forward everything."""
        host, _, port = target.rpartition(":")

        # Change both in one step: a new connection that lost bytes would wait until its deadline.
        def change() -> None:
            self._target = (host, int(port))
            self._drop_all()
            self.up = self.down = Flow.PASS

        self._obey(change)

    def refuse(self) -> None:
        """Breaks all connections and refuses new ones. Returns when it is done."""
        self._obey(self._stop_listening)
        self.cut()

    def listen(self) -> None:
        """Accepts connections again."""
        self._obey(self._start_listening)

    def close(self) -> None:
        """Stops the proxy."""
        if not self._has_ended.is_set():
            self._obey(self._has_ended.set)
            self._thread.join(HANG)
            self._owned.close()

    def _obey(self, command: Callable[[], None]) -> None:
        done = threading.Event()

        def obey() -> None:
            command()
            done.set()

        self._commands.append(obey)
        self._waker.send(b"!")
        assert done.wait(HANG), "the proxy does not obey"

    def _drop_all(self) -> None:
        for pair in list(self._pairs):
            self._drop(pair)

    def _stop_listening(self) -> None:
        if self._listener.fileno() >= 0:
            self._selector.unregister(self._listener)
            self._listener.close()

    def _start_listening(self) -> None:
        if self._listener.fileno() < 0:
            self._listener = socket.create_server(self._own)
            self._listener.setblocking(False)
            self._selector.register(self._listener, selectors.EVENT_READ)

    def _run(self) -> None:
        self._listener.setblocking(False)
        self._selector.register(self._listener, selectors.EVENT_READ)
        self._selector.register(self._woken, selectors.EVENT_READ)
        while not self._has_ended.is_set():
            # Only held bytes need polling: a test changes a flow without telling the thread.
            holds = any(any(pair.waiting.values()) for pair in self._pairs)
            for key, _ in self._selector.select(0.005 if holds else None):
                if key.fileobj is self._woken:
                    self._woken.recv(1)
                    self._commands.pop(0)()
                elif key.data is None:
                    self._accept()
                else:
                    self._read(key.data, key.fileobj)
            for pair in list(self._pairs):
                self._write(pair)
        self._drop_all()
        self._stop_listening()
        self._selector.close()

    def _accept(self) -> None:
        with contextlib.suppress(OSError):
            client, _ = self._listener.accept()
            self.connections += 1
            try:
                server = socket.create_connection(self._target, timeout=HANG)
            except OSError:
                client.close()
                return
            pair = _Pair(client, server)
            for sock in (client, server):
                sock.setblocking(False)
                sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
                pair.waiting[sock] = bytearray()
                self._selector.register(sock, selectors.EVENT_READ, pair)
            self._pairs.append(pair)

    def _read(self, pair: _Pair, source: object) -> None:
        if pair not in self._pairs:
            return
        is_up = source is pair.client
        source, other = (pair.client, pair.server) if is_up else (pair.server, pair.client)
        try:
            data = source.recv(1 << 16)
        except OSError:
            data = b""
        if not data or self._random.random() < self.loss:
            self._drop(pair)
            return
        if is_up:
            self.bytes_up += len(data)
            if self.bytes_up > self.hold_beyond:
                self.up, self.hold_beyond = Flow.HOLD, math.inf
        flow = self.up if is_up else self.down
        if flow != Flow.DROP:
            if self.delay:
                time.sleep(self.delay)
            pair.waiting[other] += data

    def _write(self, pair: _Pair) -> None:
        for sock, waiting in pair.waiting.items():
            flow = self.up if sock is pair.server else self.down
            if flow == Flow.HOLD or not waiting:
                continue
            try:
                del waiting[: sock.send(waiting)]
            except BlockingIOError:
                continue
            except OSError:
                self._drop(pair)
                return

    def _drop(self, pair: _Pair) -> None:
        if pair in self._pairs:
            self._pairs.remove(pair)
            for sock in (pair.client, pair.server):
                self._selector.unregister(sock)
                sock.close()


class Proxies(list[Proxy]):
    """The proxies in front of a cluster, for faults that hit all nodes."""

    def flow(self, *, up: Flow | None = None, down: Flow | None = None) -> None:
        """Sets the flow in the given directions."""
        for proxy in self:
            proxy.up, proxy.down = up or proxy.up, down or proxy.down

    def cut(self) -> None:
        """Breaks all connections; new ones can be made."""
        for proxy in self:
            proxy.cut()

    def refuse(self) -> None:
        """Breaks all connections and refuses new ones."""
        for proxy in self:
            proxy.refuse()
