"""Background threads for tests."""

from __future__ import annotations

import contextlib
import threading
from collections.abc import Callable, Iterator
from concurrent.futures import Future
from typing import Any, TypeVar

from tests.support.scale import HANG

T = TypeVar("T")


def begin(function: Callable[..., T], *arguments: Any, **options: Any) -> Future[T]:
    """Runs a function on a thread that blocks nothing, even if it never ends."""
    future: Future[T] = Future()

    def run() -> None:
        try:
            future.set_result(function(*arguments, **options))
        except BaseException as error:
            future.set_exception(error)

    threading.Thread(target=run, daemon=True).start()
    return future


@contextlib.contextmanager
def repeating(step: Callable[[], object]) -> Iterator[None]:
    """Repeats a step on another thread until the block ends; then raises its error, if any."""
    is_over = threading.Event()

    def repeat() -> None:
        while not is_over.is_set():
            step()

    running = begin(repeat)
    try:
        yield
    finally:
        is_over.set()
        running.result(HANG)
