"""The threads that send requests, so that a caller can give up at its deadline.

A socket's time-out limits each step of a request, and nothing limits the lookup of a name.

Invariants:
- All threads start with the store. Patroni starts none later, because that can hang when memory is
  short.
- Patroni's loop, which renews the leader key on the main thread, has a pool to itself.
- One node takes only its share of the senders, so a name whose lookup hangs delays no other node.
"""

from __future__ import annotations

import queue
import threading
from collections import Counter
from concurrent.futures import Future, wait
from typing import Any, Callable

from holdfast._engine.clock import monotonic

THREADS = 8
"""The size of each of the two pools: a thread for each node of the largest usual cluster."""


class Senders:
    """Two fixed pools of threads: one for the main thread, and one for all others."""

    def __init__(self) -> None:
        self._of_loop, self._of_others = _Pool(), _Pool()

    def send(self, endpoint: str, nodes: int, seconds: float, send: Callable[..., Any]) -> Any:
        """Returns ``send(timeout=…)``, a request to one of so many nodes.

        Raises:
            TimeoutError: It has not ended within ``seconds``.
        """
        is_loop = threading.current_thread() is threading.main_thread()
        pool = self._of_loop if is_loop else self._of_others
        return pool.send(endpoint, max(1, THREADS // nodes), seconds, send)


class _Pool:
    def __init__(self) -> None:
        self._jobs: queue.SimpleQueue[Callable[[], None]] = queue.SimpleQueue()
        self._busy: Counter[str] = Counter()
        """The requests in flight by endpoint, also those whose caller has given up."""
        self._has_ended = threading.Condition()
        # An executor's threads would keep the process from ending while a lookup hangs.
        for _ in range(THREADS):
            threading.Thread(target=self._work, name="holdfast-call", daemon=True).start()

    def send(self, endpoint: str, share: int, seconds: float, send: Callable[..., Any]) -> Any:
        deadline = monotonic() + seconds
        result: Future[Any] = Future()

        def run() -> None:
            try:
                # A write must not leave after its caller has given up.
                if (left_s := deadline - monotonic()) > 0:
                    result.set_result(send(timeout=left_s))
            except Exception as error:
                result.set_exception(error)
            finally:
                with self._has_ended:
                    self._busy[endpoint] -= 1
                    self._has_ended.notify_all()

        with self._has_ended:
            if self._has_ended.wait_for(lambda: self._busy[endpoint] < share, seconds):
                self._busy[endpoint] += 1
                self._jobs.put(run)
        if not wait([result], max(0, deadline - monotonic())).done:
            raise TimeoutError(f"no answer within {seconds:.1f} s")
        return result.result()

    def _work(self) -> None:
        while True:
            self._jobs.get()()
