"""Runs one coroutine with the blocking client, the one for asyncio, or the one for Twisted."""

from __future__ import annotations

import asyncio
import inspect
import queue
from collections.abc import Callable, Coroutine
from concurrent.futures import Future
from typing import Any

import pytest
from twisted.internet import defer

import holdfast.twisted
from holdfast import Client, aio
from tests.support.cluster import wait_until
from tests.support.scale import HANG
from tests.support.threads import begin


async def got(result: Any) -> Any:
    """The result of a call in any flavour."""
    return await result if inspect.isawaitable(result) else result


async def until(flavour: Any, condition: Callable[[], object]) -> None:
    """Waits for a condition, which is checked on another thread, so that an event loop goes on."""
    await got(flavour.wait(begin(wait_until, condition, "the condition holds")))


class Blocking:
    """Its calls block, so a coroutine ends in its first step."""

    Client: Any = Client

    def run(self, main: Coroutine[Any, Any, Any]) -> Any:
        try:
            main.send(None)
        except StopIteration as end:
            return end.value
        pytest.fail("it has awaited something")

    def function(self, function: Callable[..., Any]) -> Callable[..., Any]:
        """A coroutine function, in the form that the client takes."""
        return lambda *arguments: self.run(function(*arguments))

    def wait(self, future: Future[Any]) -> Any:
        return future.result(HANG)


class Asyncio:
    Client = aio.Client
    Cancelled = asyncio.CancelledError

    def run(self, main: Coroutine[Any, Any, Any]) -> Any:
        return asyncio.run(asyncio.wait_for(main, HANG))

    def function(self, function: Callable[..., Any]) -> Callable[..., Any]:
        return function

    def start(self, call: Any) -> Any:
        """A call that runs in the background, and can be cancelled."""
        return asyncio.ensure_future(call)

    def wait(self, future: Future[Any]) -> Any:
        return asyncio.wrap_future(future)


class Twisted:
    """The test's thread stands in for the reactor, which a process can run only once."""

    Client = holdfast.twisted.Client
    Cancelled = defer.CancelledError

    def run(self, main: Coroutine[Any, Any, Any]) -> Any:
        calls: queue.SimpleQueue[Any] = queue.SimpleQueue()
        ended: Future[Any] = Future()
        with pytest.MonkeyPatch.context() as patch:
            patch.setattr(holdfast.twisted, "_on_reactor", calls.put)
            running = defer.Deferred.fromCoroutine(main)
            running.addCallbacks(ended.set_result, lambda why: ended.set_exception(why.value))
            while not ended.done():
                calls.get(timeout=HANG)()
        return ended.result()

    def function(self, function: Callable[..., Any]) -> Callable[..., Any]:
        return function

    def start(self, call: Any) -> Any:
        return defer.ensureDeferred(call)

    def wait(self, future: Future[Any]) -> Any:
        return holdfast.twisted.deferred_of(future)


def in_flavours(*kinds: type) -> Callable[..., Any]:
    """Makes a test of a coroutine function, by default for all three flavours.

    Beside fixtures, the function can take ``flavour``, and ``own``: a client of that flavour.
    """

    def decorate(function: Callable[..., Any]) -> Callable[..., None]:
        names = list(inspect.signature(function).parameters)

        @pytest.mark.parametrize("kind", kinds or (Blocking, Asyncio, Twisted))
        def test(kind: Any, cluster: Any, namespace: str, request: pytest.FixtureRequest) -> None:
            flavour, own = kind(), kind.Client(cluster.endpoints, namespace=namespace)
            given = {"flavour": flavour, "own": own}
            arguments = [given.get(name) or request.getfixturevalue(name) for name in names]
            try:
                flavour.run(function(*arguments))
            finally:
                own.engine.close().result()

        return test

    return decorate
