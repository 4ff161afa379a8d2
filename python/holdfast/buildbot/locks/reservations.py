"""A master's places in the lock queues, for build requests that have not started.

All requests that need the same locks share one reservation. So masters take turns, and Buildbot's
priorities decide which request gets this master's turn.

The distributor checks the requests of one builder at a time, in a *pass*. A reservation is kept as
long as some builder's last pass left a request waiting for it.
"""

from __future__ import annotations

import contextlib
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Any, Callable, Optional

import sqlalchemy as sa
from twisted.internet import defer

from holdfast.buildbot import adapter
from holdfast.buildbot.core.timers import steady
from holdfast.buildbot.locks.calls import Need
from holdfast.buildbot.locks.ticket import Ticket

if TYPE_CHECKING:
    from collections.abc import Iterator

    from buildbot.master import BuildMaster

    from holdfast.buildbot.locks.calls import LockCluster

QUICK_S = 0.2
"""How long a pass waits for a new reservation, in seconds, so that a free lock needs no second
pass. After one such wait times out, the pass does not wait again."""
UNUSED_S = 60.0
"""A grant is released if the distributor has not used it within this many seconds."""

Key = tuple[tuple[Need, ...], Optional[int]]
"""The locks, plus a buildset if the reservation is only for skipping the queue."""


@dataclass
class _Reservation:
    ticket: Ticket
    builders: set[str] = field(default_factory=set)
    reasons: dict[str, tuple[int, object]] = field(default_factory=dict)
    """For each builder: a request that its last pass left waiting, and the conditions then."""
    quick: defer.Deferred[None] | None = None
    """Fires with the grant while a pass waits for it."""
    granted_at: float | None = None


class Reservations:
    """The reservations of one master."""

    def __init__(self, master: BuildMaster, cluster: Callable[[], LockCluster]) -> None:
        self._master = master
        self._cluster = cluster
        self._all: dict[Key, _Reservation] = {}
        self._offer: tuple[int, Key] | None = None
        """The request that was last allowed to start, and its reservation."""
        self._is_in_pass = False
        self._is_patient = True

    @contextlib.contextmanager
    def during_pass(self, builder: str) -> Iterator[None]:
        """Wraps a pass. Afterwards, closes the reservations that no builder needs."""
        before = [one for one in self._all.values() if builder in one.builders]
        for one in before:
            one.builders.remove(builder)
            one.reasons.pop(builder, None)
        self._is_in_pass = self._is_patient = True
        try:
            yield
        except Exception:
            # The database is probably down. The next review repeats the pass.
            for one in before:
                one.builders.add(builder)
            for one in self._all.values():
                one.reasons.pop(builder, None)
            raise
        finally:
            self._is_in_pass, self._offer = False, None
            self._close_unwanted()

    async def is_ready(self, builder: str, request: Any, needs: tuple[Need, ...]) -> bool:
        """Whether the locks for a request are held. If not, the builder is woken when they are."""
        if (
            self._master.botmaster.brd.distribute_only_waited_childs
            and not adapter.distributor.is_awaited(request)
        ):
            return False  # The master is shutting down, and will not start this request.
        keys: list[Key] = [(needs, None)]
        if keys[0] not in self._all:
            await self._wait_briefly(self._open(keys[0], builder, None))
        if adapter.distributor.is_awaited(request):
            keys.append((needs, request.bsid))
        for key in keys:
            if key in self._all and self._all[key].ticket.is_held:
                self._offer = (request.id, key)
                return True
        for key in keys:
            one = self._all.get(key) or self._open(key, builder, request)
            one.builders.add(builder)
            if builder not in one.reasons:
                one.reasons[builder] = (request.id, self._conditions(builder))
        return False

    def take(self, build: Any) -> Ticket | None:
        """Removes and returns the ticket that allowed a build to start."""
        if self._offer is None or self._offer[0] != build.requests[0].id:
            return None
        one = self._all.pop(self._offer[1], None)
        if one is None:
            return None
        self._wake(one.builders)  # They need a new reservation.
        return one.ticket

    def sweep(self) -> None:
        """Closes the reservations that no builder can use."""
        botmaster, now = self._master.botmaster, steady(self._master.reactor).seconds()
        for key, one in list(self._all.items()):
            one.builders &= botmaster.builders.keys()
            is_unused = one.granted_at is not None and now - one.granted_at > UNUSED_S
            if is_unused or not botmaster.brd.can_distribute:
                self._close(key)
        if not self._is_in_pass:
            self._close_unwanted()

    async def review(self) -> None:
        """Requests a pass for each builder that may no longer need its reservation.

        Buildbot runs no pass when a request is cancelled or a worker leaves. A pass makes several
        queries for each waiting request, so only one request is checked here.
        """
        stale, waiting = set(), set()
        for one in self._all.values():
            for name in one.builders:
                request, conditions = one.reasons.get(name, (0, None))
                if one.granted_at is None and conditions == self._conditions(name):
                    waiting.add((name, request))
                else:
                    stale.add(name)
        if waiting:
            ids = [request for _, request in waiting]
            unclaimed = await self._master.db.pool.do(self._unclaimed, ids)
            stale.update(name for name, request in waiting if request not in unclaimed)
        self._wake(stale)

    def close(self) -> None:
        """Closes all reservations. Builders that still need one make it again."""
        for key in list(self._all):
            self._close(key)

    def _conditions(self, name: str) -> object:
        """Returns a value that changes with a builder's free workers, or when a shutdown begins."""
        botmaster = self._master.botmaster
        builder = botmaster.builders.get(name)
        workers = set(builder.getAvailableWorkers() if builder else ())
        return workers, botmaster.brd.distribute_only_waited_childs

    def _unclaimed(self, conn: sa.Connection, ids: list[int]) -> set[int]:
        db = self._master.db
        requests, claims = db.model.buildrequests.c, db.model.buildrequest_claims.c
        query = sa.select(requests.id).where(
            requests.complete == 0, ~sa.exists().where(claims.brid == requests.id)
        )
        batches = db.buildrequests.doBatch(ids, 500)
        return {one for some in batches for one in conn.scalars(query.where(requests.id.in_(some)))}

    def _open(self, key: Key, builder: str, request: Any | None) -> _Reservation:
        needs, bsid = key
        is_ahead = bsid is not None
        ticket = Ticket(
            self._master,
            self._cluster,
            needs,
            request if is_ahead else None,
            is_only_ahead=is_ahead,
        )
        one = self._all[key] = _Reservation(ticket)
        ticket.acquire(f"next build of {builder}", lambda: self._changed(key))
        return one

    async def _wait_briefly(self, one: _Reservation) -> None:
        if self._is_patient:
            one.quick = defer.Deferred()
            try:
                await one.quick.addTimeout(QUICK_S, steady(self._master.reactor))
            except defer.TimeoutError:
                self._is_patient = False
            finally:
                one.quick = None

    def _changed(self, key: Key) -> None:
        one = self._all[key]
        one.granted_at = steady(self._master.reactor).seconds()
        if not (one.ticket.is_held and self._master.botmaster.brd.can_distribute):
            self._close(key)
        elif one.quick is not None:
            one.quick.callback(None)
        else:
            self._wake(one.builders)

    def _close_unwanted(self) -> None:
        for key in [key for key, one in self._all.items() if not one.builders]:
            self._close(key)

    def _close(self, key: Key) -> None:
        one = self._all.pop(key)
        one.ticket.close()
        self._wake(one.builders)

    def _wake(self, builders: set[str]) -> None:
        if builders:
            # Deferred to a later turn, because a pass may begin at once and change the
            # reservations.
            start = self._master.botmaster.brd.maybeStartBuildsOn
            self._master.reactor.callLater(0, start, sorted(builders))
