"""Stand-ins for a master's reactor, database threads and network.

Answers of the database and the cluster arrive in the order of the calls, and take no time on the
reactor's clock. So the load of the machine ends no time-out.
"""

# ruff: noqa: N802
from __future__ import annotations

import math
import queue

import sqlalchemy as sa
from twisted.internet import defer

from holdfast._engine import loop
from holdfast._engine.runtime import Runtime
from holdfast._lease.claim_watch import ClaimWatch
from holdfast.buildbot.connectors import calls
from holdfast.buildbot.core import cluster
from holdfast.buildbot.separate import layout
from holdfast.errors import AccessDenied, LimitReached, NotApplied, OtherCluster, SessionExpired
from tests.support.scale import HANG

from .. import edges

TURNS_MAX = 2000
"""A master that takes more turns in one instant is in a busy loop."""


def outage():
    return sa.exc.OperationalError("SELECT", None, OSError("connection refused"))


def no_leader():
    return NotApplied("no leader")


def no_access():
    return AccessDenied("DENIED", "no access")


def no_session():
    return SessionExpired("SESSION_EXPIRED", "the session has expired")


def no_quota():
    return LimitReached("QUOTA", "the quota is used up")


def other_cluster():
    return OtherCluster("OTHER_CLUSTER", "the cluster was replaced")


class Reactor(edges.Reactor):
    """Also takes calls from the real thread of the cluster's client."""

    def __init__(self):
        super().__init__(1_000_000)
        self.unanswered = set()
        """The claims that the cluster has neither granted nor queued yet."""
        self._turns = queue.SimpleQueue()

    def callFromThread(self, function, *arguments):
        self._turns.put(lambda: function(*arguments))

    def settle(self, until=lambda: True):
        """Runs until the master is idle and the condition holds. The clock stands still."""
        for _ in range(TURNS_MAX):
            self.advance(0)
            if self._turns.empty() and not self.unanswered and until():
                return
            self._turns.get(timeout=HANG)()
        raise AssertionError("the master never becomes idle")


class Pool(edges.Pool):
    """Runs each database call in a later turn of the reactor, and counts it."""

    def __init__(self, master):
        super().__init__(master, edges.Database())
        self.count, self.error, self._text, self._is_hung = 0, None, "", False
        sa.event.listen(self.engine, "before_cursor_execute", self._check)

    def do_with_engine(self, function, *arguments):
        self.count += 1
        if not self._is_hung:
            self.reactor.callFromThread(self.run_a_call)
        return super().do_with_engine(function, *arguments)

    def fail(self, text="", error=outage):
        """Fails the statements that contain a text."""
        self._text, self.error = text, error

    def hang(self):
        self._is_hung = True

    def mend(self):
        for _ in self.calls:
            self.reactor.callFromThread(self.run_a_call)
        self.error, self._is_hung = None, False

    def _check(self, _conn, _cursor, statement, *_more):
        if self.error and self._text in statement:
            raise self.error()


class Network:
    """Carries the calls of the master to the real cluster, or fails them."""

    def __init__(self, reactor, client, monkeypatch):
        self._reactor, self._lease = reactor, None
        self._tests_runtime, self._namespace = client.engine.runtime, client.namespace.encode()
        self._is_open_ended = False
        self.claims = []
        """The client library's handles of all grants so far."""
        self.failed = 0
        self.mend()

        def wrap(kind, name, wrapper):
            real = getattr(kind, name)
            monkeypatch.setattr(kind, name, lambda *args, **more: wrapper(real, *args, **more))

        wrap(Runtime, "read", self._send)
        wrap(Runtime, "write", self._send)
        wrap(cluster.Cluster, "lost", self._lost)
        wrap(cluster.Cluster, "hold_claim", self._hold_claim)
        # Watches would bring their news at a time that the test does not choose.
        monkeypatch.setattr(ClaimWatch, "start", lambda _self: None)
        monkeypatch.setattr(cluster.Cluster, "follow_values", lambda *_: defer.Deferred())
        for module in (cluster, calls):
            monkeypatch.setattr(module, "deferred_of", self._deferred_of)
        for module in (cluster, layout):
            monkeypatch.setattr(module, "DEADLINE_S", HANG)
            monkeypatch.setattr(module, "BRIEF_S", HANG)

    def fail(self, call="", text="", error=no_leader, times=math.inf):
        """Fails calls whose name, such as ``SetState``, and request contain the given texts."""
        self._fault = (call, text.encode(), error, self.failed + times)

    def mend(self):
        self.fail(times=0)

    def announce_grant(self):
        """Tells the master that it is the next owner, and waits until it has reacted."""
        count = len(self.claims)
        loop.here().call_soon(self._lease.claims.watch.wake_all)
        self._reactor.settle(until=lambda: len(self.claims) > count)

    async def _send(self, send, runtime, call, request, *args, **more):
        name, text, error, failed_max = self._fault
        sent = request.SerializeToString()
        is_masters = runtime is not self._tests_runtime and self._namespace in sent
        if not (is_masters and self.failed < failed_max and name in call.name and text in sent):
            return await send(runtime, call, request, *args, **more)
        self.failed += 1
        raise error()

    def _deferred_of(self, future, _undo=None):
        answer = defer.Deferred(lambda _: future.cancel())

        def deliver():
            if not answer.called:
                defer.execute(future.result, HANG).chainDeferred(answer)

        if self._is_open_ended:
            future.add_done_callback(lambda _: self._reactor.callFromThread(deliver))
        else:
            self._reactor.callFromThread(deliver)
        return answer

    def _open_ended(self, wait, *arguments):
        """Starts a wait during which the master counts as idle."""
        self._is_open_ended = True
        try:
            return wait(*arguments)
        finally:
            self._is_open_ended = False

    def _lost(self, lost, plugins_cluster, held):
        if held.is_live:
            return self._open_ended(lost, plugins_cluster, held)
        return lost(plugins_cluster, held)

    def _hold_claim(self, hold, plugins_cluster, lease, source_id, queued):
        def answered(result=None):
            self._reactor.unanswered.discard(holding)
            return result

        def told_to_wait():
            answered()
            queued()

        def granted(held):
            self.claims.append(held)
            return held

        self._lease = lease
        holding = self._open_ended(hold, plugins_cluster, lease, source_id, told_to_wait)
        self._reactor.unanswered.add(holding)
        return holding.addCallback(granted).addBoth(answered)
