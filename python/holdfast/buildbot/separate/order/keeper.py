"""Skips a request that another master has overtaken, or requests the newer revision after it.

A request is skipped only if its builder would collapse it into a run that has finished. Any other
is built, as on stock Buildbot. If a newer run has begun before that build begins, or has finished
before it ends, its revision is requested again: a *repeat*.

No build depends on the cluster. Without an answer a request is built, and its end is handled when
the cluster answers again.
"""

from __future__ import annotations

import contextlib
import functools
from collections import deque
from typing import TYPE_CHECKING, Any, Callable, TypeVar

from buildbot.process.results import RETRY, SKIPPED, SUCCESS, WARNINGS
from buildbot.schedulers.dependent import Dependent

from holdfast.buildbot import adapter
from holdfast.buildbot.adapter.patches import Call, Patches
from holdfast.buildbot.core.cluster import DEADLINE_S, is_final
from holdfast.buildbot.core.logins import with_login, without_logins
from holdfast.buildbot.core.loops import Loop, spawn, wait_at_most
from holdfast.buildbot.core.notes import note
from holdfast.buildbot.core.outage import is_outage
from holdfast.buildbot.core.timers import steady
from holdfast.buildbot.separate.order import history
from holdfast.buildbot.separate.order.board import Board, Run
from holdfast.errors import HoldfastError, NotFound, OtherCluster

if TYPE_CHECKING:
    from collections.abc import Awaitable

    from buildbot.master import BuildMaster
    from twisted.internet import defer

    from holdfast.buildbot.core.cluster import Cluster
    from holdfast.buildbot.separate.order.history import Work

T = TypeVar("T")

TASKS_MAX = 10_000
"""The most beginnings and ends of builds that wait for the cluster. The oldest are dropped."""
REST_S = 30.0
"""After a call has failed, builds do not wait for the cluster for this many seconds."""
CHOICE_S = 0.5
"""After a wait of this many seconds, the distributor chooses again, because Buildbot never ends a
build whose worker has left since the choice."""
_DOING = "keeping builds in order"


class Keeper:
    """Keeps the order on one master.

    Args:
        master: the master.
        cluster: has the places and the runs.
        is_away: returns whether the cluster is known not to answer.
        finder: returns the source that has added a change, or None.
        shared: the names of the shared sources, without logins.
    """

    def __init__(
        self,
        master: BuildMaster,
        cluster: Cluster,
        is_away: Callable[[], bool],
        finder: Callable[[int], str | None],
        shared: frozenset[str],
    ) -> None:
        self._master = master
        self._board = Board(cluster)
        self._is_away = is_away
        self._finder = finder
        self._shared = set(map(history.digest, shared))
        self._clock = steady(master.reactor)
        self._rests_until = 0.0
        self._patches = Patches()
        self._consumer: Any = None
        self._arrived: dict[int, str | None] = {}
        """The changes that wait for their places, with their sources."""
        self._placing = Loop(master.reactor, "placing changes", self._place, None)
        self._tasks: deque[Callable[[], Awaitable[None]]] = deque(maxlen=TASKS_MAX)
        self._working = Loop(master.reactor, _DOING, self._work)
        self._first: set[int] = set()
        """The running requests that no run had overtaken when they were claimed."""
        self._judged: set[int] = set()
        """The requests that may start when the distributor chooses them again."""

    async def start(self) -> None:
        """Begins to follow the changes and builds."""
        updates = self._master.data.updates
        self._patches.wrap(updates, adapter.database.CLAIM_REQUESTS, self._claim)
        self._patches.wrap(updates, adapter.database.FINISH_BUILD, self._finish)
        self._placing.start()
        self._working.start()
        changes = ("changes", None, "new")
        self._consumer = await self._master.mq.startConsuming(self._change_added, changes)

    def stop(self) -> None:
        """Restores Buildbot's methods. May be repeated."""
        self._patches.undo()
        self._placing.stop()
        self._working.stop()
        if self._consumer is not None:
            self._consumer.stopConsuming()
            self._consumer = None

    def _change_added(self, _key: Any, change: dict[str, Any]) -> None:
        name = self._finder(change["changeid"])
        source = name and history.digest(without_logins(name))
        # Without a revision, a build takes the latest one.
        if change.get("revision") is not None and (source is None or source in self._shared):
            self._arrived[change["changeid"]] = source
            self._placing.wake()

    async def _place(self) -> None:
        """Tries once. A later attempt could place a change after a newer one of another master."""
        arrived, self._arrived = self._arrived, {}
        if not arrived or self._is_away():
            return
        do = self._master.db.pool.do
        changes = await do(history.changes_from, min(arrived))
        new = {one: arrived[one.id] for one in changes if one.id in arrived}
        try:
            await self._ask(self._board.place, new, *await do(history.open_work))
        except HoldfastError as error:
            note(f"changes are not ordered among those of other masters: {error}")

    async def _claim(self, claim: Call, brids: list[int], claimed_at: Any = None) -> bool:
        """A refusal makes the distributor choose again. Only the distributor passes a time."""
        if claimed_at is None or len(brids) != 1:
            return bool(await claim(brids, claimed_at=claimed_at))
        [brid], since, skips = brids, self._clock.seconds(), list[str]()
        if brid not in self._judged:
            await self._briefly(spawn(self._judge(brid, skips), _DOING))
            if not skips and self._clock.seconds() > since + CHOICE_S:
                self._judged.add(brid)
                return False
        self._judged.discard(brid)
        if not await claim(brids, claimed_at=claimed_at):
            self._first.discard(brid)
            return False
        if not skips:
            self._add_task(self._begin, brid)
            return True
        note(f"build request {brid} is skipped: {skips[0]}")
        self._master.botmaster.remove_in_progress_buildrequest(brid)
        await self._master.data.updates.completeBuildRequests(brids, SKIPPED)
        return False

    async def _finish(self, finish: Call, buildid: int, results: int) -> Any:
        """Waits for the repeat, because a master that stops exits right after its last build."""
        finished = await finish(buildid, results)
        self._add_task(self._end, buildid, results)
        await self._briefly(self._working.run_now())
        return finished

    async def _briefly(self, work: defer.Deferred[None]) -> None:
        """Waits for work while the cluster is likely to answer."""
        if not self._is_away() and self._clock.seconds() >= self._rests_until:
            await wait_at_most(self._master.reactor, DEADLINE_S, work)

    async def _ask(self, task: Callable[..., Awaitable[T]], *arguments: Any) -> T:
        """Runs a task that calls the cluster, which may have been replaced."""
        try:
            with contextlib.suppress(NotFound, OtherCluster):
                return await task(*arguments)
            self._board.forget_ids()
            return await task(*arguments)
        except HoldfastError:
            self._rests_until = self._clock.seconds() + REST_S
            raise

    def _add_task(self, task: Callable[..., Awaitable[None]], *arguments: Any) -> None:
        self._tasks.append(functools.partial(task, *arguments))
        self._working.wake()

    async def _work(self) -> None:
        while self._tasks and not self._is_away():
            task = self._tasks.popleft()
            try:
                await self._ask(task)
            except Exception as error:
                if isinstance(error, HoldfastError) and is_final(error):
                    note(f"a build is not ordered among those of other masters: {error}")
                elif isinstance(error, HoldfastError) or is_outage(error):
                    self._tasks.appendleft(task)
                    return
                else:
                    raise

    async def _judge(self, brid: int, skips: list[str]) -> None:
        """Adds the reasons to skip a request."""
        self._first.discard(brid)
        work = await self._work_of(brid)
        if work is None or work.is_awaited or self._is_away():
            return
        # A master that dies during the build must leave the change's place behind.
        await self._placing.run_now()
        try:
            newer = await self._ask(self._newer_runs, work)
            later = await self._ask(self._later_places, work) if work.repeats else []
        except HoldfastError:
            return  # The end of the build is judged instead.
        if work.repeats and max(filter(None, later), default=0) > work.repeats:
            skips.append("it repeats a revision, and a newer one is requested")
        if not newer:
            self._first.add(brid)
        skips += [
            f"{work.builder!r} has run the newer revision {one.revision} on another master"
            for one in newer
            if work.repeats is not None or self._collapses(work, one)
        ]

    def _collapses(self, work: Work, run: Run) -> bool:
        """A site's own ``collapseRequests`` cannot be asked, because it needs both requests."""
        builder = self._master.botmaster.builders[work.builder]
        rules = (builder.config.collapseRequests, self._master.config.collapseRequests, True)
        is_default = next(one for one in rules if one is not None) is True
        # A Dependent takes a skipped request for a success.
        is_gate = any(
            isinstance(one, Dependent) and one.upstream_name == work.scheduler
            for one in self._schedulers().values()
        )
        stands_in = run.results in (SUCCESS, WARNINGS) if is_gate else run.results is not None
        return is_default and stands_in and run.kind == work.kind

    async def _begin(self, brid: int) -> None:
        work = await self._work_of(brid)
        if work is not None:
            await self._share(work, None)

    async def _end(self, buildid: int, results: int) -> None:
        brid = (await self._master.db.builds.getBuild(buildid)).buildrequestid
        work = None if results == RETRY else await self._work_of(brid)
        if work is not None:
            # A build that waits for this one is repeated, and triggers it again.
            if not work.is_awaited:
                await self._repeat_newer(work, is_first=brid in self._first)
            await self._share(work, results)
        self._first.discard(brid)

    async def _share(self, work: Work, results: int | None) -> None:
        """Tells the masters that have work on a request's branch of its beginning or its end."""
        if work.repeats is not None:
            return
        await self._placing.run_now()
        entries = await self._board.entries()
        mine, change = entries.pop(self._board.me), work.change
        if change.key not in mine.sources:
            return
        found = (mine.places[change.key], mine.sources[change.key], change.revision)
        run = Run(*found, work.kind, work.stamps, work.properties, results)
        for master in [name for name, one in entries.items() if change.branch in one.branches]:
            await self._board.announce(master, work, run)

    async def _repeat_newer(self, work: Work, *, is_first: bool) -> None:
        newer = await self._newer_runs(work)
        if is_first:
            # A run that has begun later and is still running ends last by itself.
            newer = [one for one in newer if one.results is not None]
        run = max(newer, key=lambda one: one.place, default=None)
        if run is None or await self._is_followed(work, run):
            return
        note(f"{work.builder!r} has built an older revision, so {run.revision} is requested again")
        own = (work.repositories, self._master.change_svc)
        stamps = [{**one, "repository": with_login(one["repository"], *own)} for one in run.stamps]
        await self._master.data.updates.addBuildset(
            waited_for=False,
            scheduler=history.REPEAT,
            sourcestamps=stamps,
            reason="built again, because an older revision was built after it",
            properties=run.properties,
            builderids=[work.builderid],
            external_idstring=history.repeat_id(work, run.place),
        )

    async def _is_followed(self, work: Work, run: Run) -> bool:
        """Whether this master has requested the revision of a run, or a newer one, by itself."""
        repeats = await self._master.db.pool.do(history.waiting_repeats, work)
        places = [*await self._later_places(work), *repeats]
        return any(one is None or one >= run.place for one in places)

    async def _later_places(self, work: Work) -> list[int | None]:
        """Returns the places of this master's later requests for a builder and branch."""
        places = (await self._board.entries())[self._board.me].places
        later = await self._master.db.pool.do(history.requested_after, work)
        return [places.get(one.key) for one in later]

    async def _newer_runs(self, work: Work) -> list[Run]:
        """Returns the runs that have overtaken a request.

        Masters that each find all changes place them in any order. There, this master's counts.
        """
        runs = await self._board.runs(work)
        if not runs:
            return []
        mine = (await self._board.entries())[self._board.me]
        place = work.repeats or mine.places.get(work.change.key)
        do = self._master.db.pool.do
        return [
            one
            for one in runs
            if place is not None
            and one.place > place
            and one.source in self._shared
            and not await do(history.is_known, work, one.revision)
        ]

    async def _work_of(self, brid: int) -> Work | None:
        work: Work | None = await self._master.db.pool.do(history.work_of, brid, self._schedulers())
        return work

    def _schedulers(self) -> dict[str, Any]:
        """Returns the running schedulers. Those of the configuration may lack their settings."""
        return dict(self._master.scheduler_manager.namedServices)
