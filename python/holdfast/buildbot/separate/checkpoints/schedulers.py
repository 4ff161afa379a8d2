"""Runs Buildbot's own schedulers on the active master only, and knows what they still owe."""

from __future__ import annotations

import functools
import itertools
from collections import Counter
from typing import TYPE_CHECKING, Any

from buildbot.schedulers.dependent import Dependent
from twisted.internet import defer, task

from holdfast.buildbot import adapter
from holdfast.buildbot.adapter import activity
from holdfast.buildbot.core.loops import spawn, wait_at_most
from holdfast.buildbot.core.mutex import Lock
from holdfast.buildbot.core.notes import note
from holdfast.buildbot.core.stalls import Progress
from holdfast.buildbot.core.timers import steady
from holdfast.buildbot.separate.checkpoints.journal import part
from holdfast.buildbot.separate.checkpoints.reading import Debts

if TYPE_CHECKING:
    from buildbot.master import BuildMaster

    from holdfast.buildbot.adapter.gate import Call
    from holdfast.buildbot.adapter.patches import Patches
    from holdfast.buildbot.separate.checkpoints.journal import Checkpoint

REST_S = 0.5
"""How long a checkpoint waits for the schedulers, in seconds.

The wait only makes repeated work rare.
"""
START_S = 10.0
"""How long a takeover waits for a scheduler, in seconds. The scheduler goes on afterwards."""
HUNG_S = 120.0
"""After this time with one change, a scheduler counts as hung, in seconds."""
HANGS_MAX = 2
"""A change is skipped when it has hung its scheduler in this many tenures."""


class Schedulers:
    """The schedulers of one master. ``changed`` is called when a checkpoint is due."""

    def __init__(self, master: BuildMaster, patches: Patches, changed: Call) -> None:
        self._master, self._manager = master, master.scheduler_manager
        self._patches, self._changed = patches, changed
        self._clock = steady(master.reactor)
        self._is_open = False
        self._wrapped: dict[str, Any] = {}
        self._objects: frozenset[tuple[str, str]] = frozenset()
        self._changes: set[tuple[str, int]] = set()
        self._finished: Counter[str] = Counter()
        self._upstream: set[tuple[int, int]] = set()
        self._oldest: dict[tuple[str, int], float] = {}
        """When each scheduler began to handle its oldest change."""
        self._hangs: dict[str, int] = {}
        """How often a change has hung a scheduler in earlier tenures, by ``CHANGE/SCHEDULER``."""
        self._calls = 0
        """How many updates are between their first write and their last message."""
        self._is_restless = False
        database = adapter.database
        for hook in (database.ADD_CHANGE, database.ADD_BUILDSET, database.COMPLETE_REQUESTS):
            patches.wrap(master.data.updates, hook, self._counted)
        patches.wrap(self._manager, adapter.services.ADD, self._add)

    @property
    def is_busy(self) -> bool:
        """Whether a change, a timer or a result is on its way through the schedulers."""
        is_working = adapter.checkpoints.is_working
        return bool(self._calls or self._changes) or any(map(is_working, self._manager))

    async def at_rest(self) -> Debts:
        """Returns the schedulers' pending work, after waiting briefly for a moment without any."""
        until = self._clock.seconds() + (0 if self._is_restless else REST_S)
        while self._is_open and self.is_busy and self._clock.seconds() < until:
            await task.deferLater(self._clock, 0.01)
        # A scheduler that hangs delays only one checkpoint.
        self._is_restless = self.is_busy
        firing = (self._stored(one) for one in self._manager if adapter.checkpoints.is_firing(one))
        owed = _grouped(self._changes), _grouped(self._upstream)
        return Debts(self._objects, *owed, frozenset(firing))

    def entries(self) -> Checkpoint:
        """Returns what a checkpoint says about hung schedulers."""
        hung = Counter(f"{changeid}/{name}" for name, changeid in self._hung())
        return {"hangs": dict(hung + Counter(self._hangs))}

    def warnings(self) -> list[str]:
        """Names the hung schedulers."""
        return [
            f"the scheduler {name!r} has not finished with change {changeid} for {HUNG_S:g} s, so "
            "later changes wait. Restart this master; a change that hangs twice is skipped"
            for name, changeid in self._hung()
        ]

    def progress(self) -> Progress:
        """Counts the finished changes of each subscribed scheduler that owes one."""
        subscribed = {one.name for one in self._manager if adapter.schedulers.subscription(one)}
        return {name: self._finished[name] for name, _ in self._changes if name in subscribed}

    def inherit(self, checkpoint: Checkpoint) -> None:
        """Takes the debts of a checkpoint, and keeps the state of schedulers that are not here."""
        for where in part(checkpoint, "state"):
            kind, _, name = where.partition("/")
            self._objects |= {(name, kind.rpartition(".")[2])}
        self._changes, self._upstream = set(), set()
        for name, changeids in part(checkpoint, "owed").items():
            if name in self._master.config.schedulers:
                self._changes.update((name, one) for one in changeids)
            else:
                note(f"this master has no scheduler {name!r} for the changes {changeids}")
        self._oldest, self._hangs = {}, {}
        for name, changeid in sorted(self._changes):
            hangs = checkpoint["hangs"].get(f"{changeid}/{name}", 0)
            if hangs >= HANGS_MAX:
                note(f"the scheduler {name!r} skips change {changeid}, which keeps hanging it")
                self._changes.remove((name, changeid))
            elif hangs:
                self._hangs[f"{changeid}/{name}"] = hangs

    async def open(self) -> None:
        """Activates the schedulers, and gives them the changes that they have not handled."""
        self._is_open, owed = True, _grouped(self._changes)
        # A Dependent must listen before its upstream scheduler adds a buildset.
        ordered = sorted(activity.running(self._manager), key=self._depth, reverse=True)
        for _, group in itertools.groupby(ordered, self._depth):
            starts = [
                spawn(self._start(one, owed.get(one.name, [])), f"starting {one.name!r}")
                for one in group
            ]
            await wait_at_most(self._master.reactor, START_S, defer.DeferredList(starts))

    async def close(self) -> None:
        """Deactivates the schedulers. Their claims stay in this database."""
        self._is_open = False
        running = activity.running(self._manager)
        await defer.DeferredList([spawn(_stop(one), f"stopping {one.name!r}") for one in running])

    async def _start(self, scheduler: Any, owed: list[int]) -> None:
        await activity.rest(scheduler)
        adapter.schedulers.forget_state(scheduler)
        # Only an enabled scheduler reads from the database whether it is enabled.
        scheduler.enabled = True
        activity.wake(scheduler)
        await activity.finish_claim(scheduler)
        for changeid in owed:
            await adapter.checkpoints.deliver(scheduler, changeid)
            self._settle(scheduler, changeid)

    def _hung(self) -> list[tuple[str, int]]:
        now, owed = self._clock.seconds(), _grouped(self._changes) if self._is_open else {}
        oldest = ((name, changeids[0]) for name, changeids in owed.items())
        self._oldest = {one: self._oldest.get(one, now) for one in oldest}
        return [one for one, since in self._oldest.items() if now >= since + HUNG_S]

    def _depth(self, scheduler: Any) -> int:
        seen = set()
        while isinstance(scheduler, Dependent) and scheduler.name not in seen:
            seen.add(scheduler.name)
            scheduler = self._manager.namedServices.get(scheduler.upstream_name)
        return len(seen)

    def _stored(self, scheduler: Any) -> str:
        db = self._master.db
        return str(db.schedulers.ensureLength(db.model.objects.c.name, scheduler.name))

    def _add(self, add: Call, scheduler: Any) -> Any:
        # A scheduler with the site's own startService is added at each take-over.
        if self._wrapped.get(scheduler.name) is scheduler:
            return add(scheduler)
        self._wrapped[scheduler.name] = scheduler
        wrap, name = self._patches.wrap, self._stored(scheduler)
        # The classes that a change source of the same name also has do not identify a scheduler.
        kinds = [one for one in type(scheduler).__mro__ if hasattr(one, "listBuilderNames")]
        self._objects |= {(name, one.__name__) for one in (type(scheduler), *kinds)}
        for hook, wrapper in (
            (activity.CLAIM, self._claim),
            (adapter.schedulers.HANDLE_CHANGE, functools.partial(self._handle, scheduler)),
            (adapter.checkpoints.FOLLOW, functools.partial(self._follow, scheduler)),
        ):
            if hasattr(scheduler, hook.name):
                wrap(scheduler, hook, wrapper)
        return add(scheduler)

    def _claim(self, claim: Call, *args: Any, **kwargs: Any) -> Any:
        return self._is_open and claim(*args, **kwargs)

    async def _counted(self, call: Call, /, *args: Any, **kwargs: Any) -> Any:
        self._calls += 1
        try:
            result = await call(*args, **kwargs)
        finally:
            self._calls -= 1
        # Not after an error: a round that cannot add a change would start the next one at once.
        self._changed()
        return result

    async def _handle(
        self, scheduler: Any, handle: Call, key: Any, msg: Any, *args: Any, **kwargs: Any
    ) -> Any:
        self._changes.add((scheduler.name, msg["changeid"]))
        try:
            return await handle(key, msg, *args, **kwargs)
        finally:
            self._settle(scheduler, msg["changeid"])

    def _settle(self, scheduler: Any, changeid: int) -> None:
        """Marks a change as handled once ``gotChange`` has ended.

        Buildbot queues that call at the scheduler's lock, and does not wait for it.
        """
        lock = Lock.of(adapter.schedulers.change_lock(scheduler))
        lock.run(self._finish, scheduler.name, changeid)

    def _finish(self, name: str, changeid: int) -> None:
        self._changes.discard((name, changeid))
        self._finished[name] += 1

    async def _follow(self, scheduler: Any, follow: Call, key: Any, msg: Any) -> Any:
        debt = (scheduler.objectid, msg["bsid"])
        if isinstance(scheduler, Dependent) and msg["scheduler"] == scheduler.upstream_name:
            self._upstream.add(debt)
        try:
            return await follow(key, msg)
        finally:
            self._upstream.discard(debt)


async def _stop(scheduler: Any) -> None:
    await activity.rest(scheduler)
    if scheduler.active:
        scheduler.active = False
        adapter.schedulers.ignore_switches(scheduler)
        await defer.maybeDeferred(scheduler.deactivate)


def _grouped(debts: set[tuple[Any, int]]) -> dict[Any, list[int]]:
    grouped: dict[Any, list[int]] = {}
    for debtor, id_ in sorted(debts):
        grouped.setdefault(debtor, []).append(id_)
    return grouped
