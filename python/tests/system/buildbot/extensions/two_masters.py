"""A site's code on an active master and its standby."""

# ruff: noqa: N802
from __future__ import annotations

from buildbot.changes.base import ChangeSource, ReconfigurablePollingChangeSource
from buildbot.process.results import SUCCESS
from buildbot.schedulers.base import ReconfigurableBaseScheduler
from buildbot.schedulers.basic import AnyBranchScheduler
from buildbot.schedulers.forcesched import ForceScheduler
from buildbot.schedulers.triggerable import Triggerable
from buildbot.steps.trigger import Trigger
from buildbot.util.service import BuildbotService
from buildbot.util.twisted import async_to_deferred
from twisted.internet import defer

from .cases import (
    Case,
    Reporter,
    Wait,
    add_change,
    builder,
    column,
    until_heard,
    until_results,
    until_rows,
    until_scheduled,
    worker,
)
from .harness import until
from .layouts import SUPERVISED, running_layout

FINISHED = ("builds", None, "finished")


class OwnStart:
    @async_to_deferred
    async def startService(self):
        await super().startService()
        await defer.maybeDeferred(self.begin)

    def begin(self):
        pass


class Source(OwnStart, ChangeSource):
    def begin(self):
        return add_change(self.master, "from the source")


class Poller(OwnStart, ReconfigurablePollingChangeSource):
    polls = 0

    def poll(self):
        self.polls += 1


class Scheduler(OwnStart, ReconfigurableBaseScheduler):
    def begin(self):
        return self.startConsumingChanges()

    def gotChange(self, change, _important):
        return self.addBuildsetForChanges(reason="own", changeids=[change.number])


class Listener(OwnStart, Reporter):
    """It never unsubscribes, because on stock Buildbot its stop is the end of the process."""

    def __init__(self):
        super().__init__(FINISHED)
        self.heard = []

    def begin(self):
        return self.master.mq.startConsuming(self.hear, FINISHED)

    def hear(self, key, _message):
        self.heard.append(key)


class Force(OwnStart, ForceScheduler):
    pass


class Child(OwnStart, Triggerable):
    pass


class Meter(BuildbotService):
    """Subscribes when ``ready`` has fired."""

    name = "meter"

    def __init__(self, ready):
        super().__init__()
        self.ready, self.ticks, self.workers = ready, [], {}

    async def reconfigService(self):
        await self.ready
        await self.master.mq.startConsuming(self.tick, ("own", "tick"))
        for event in ("disconnected", "connected"):
            await self.master.mq.startConsuming(self.see, ("workers", None, event))

    def tick(self, _key, nth):
        self.ticks.append(nth)

    def see(self, key, message):
        self.workers.setdefault(message["name"], []).append(key[2])


class AnyStandby(Case):
    async def test_code_with_its_own_start_runs_once(self):
        def site(reporter):
            return {
                "change_source": Source(name="source"),
                "schedulers": [kind(name=kind.__name__, builderNames=["b"]) for kind in kinds],
                "services": [reporter],
            }

        first, second, kinds = Listener(), Listener(), (Scheduler, AnyBranchScheduler)
        active = await self.start(**site(first))
        standby = await self.start(**site(second), is_active=False)
        await add_change(standby, "hook")
        await until_scheduled(active, *["from the source"] * 2, *["hook"] * 2)
        await until(lambda: len(first.sent) == len(first.heard) == 4, "all are reported")
        assert len(await column(active, "SELECT changeid FROM changes")) == 2
        assert (second.running, second.sent, second.heard) == (False, [], [])

        await until_rows(active, "SELECT id FROM buildsets WHERE complete = 0", [])
        await self.stop(active)
        await until(lambda: second.sent[1:] and second.heard[1:], "the heir runs all three")
        assert len(second.sent) == len(second.heard) == 2

    async def test_hook_at_the_standby_reaches_a_poller_with_its_own_start(self):
        first, second = (Poller(name="poller", pollAtLaunch=True) for _ in range(2))
        active = await self.start(change_source=first)
        standby = await self.start(change_source=second, is_active=False)
        await standby.doReconfig()
        await until(lambda: first.polls and not first.doPoll._currently_executing, "it has polled")
        before, [found] = first.polls, standby.change_svc
        found.force()
        await until(lambda: first.polls > before, "the active master polls")
        assert not second.running
        await self.stop(active)
        await until(lambda: second.polls, "the heir polls")


class OneDatabase(Case):
    async def test_forced_build_triggers_and_is_reported_during_a_drain(self):
        over = []

        def site(reporter):
            trigger = Trigger(schedulerNames=["child"], waitForFinish=True)
            return {
                "workers": [worker("w"), worker("w2")],
                "builders": [
                    builder("b", trigger, trigger),
                    builder("child", Wait(lambda: over), on="w2"),
                ],
                "schedulers": [
                    Force(name="force", builderNames=["b"]),
                    Child(name="child", builderNames=["child"]),
                ],
                "services": [reporter],
            }

        first, second = Listener(), Listener()
        old = await self.start(**site(first))
        heir = await self.start(**site(second), is_active=False)
        await until_heard(old, heir)
        page = old if self.layout.name == SUPERVISED else heir
        await page.data.control("force", {}, ("forceschedulers", "force"))
        await until_results(old, None, None)
        await self.drain(old, heir)
        over.append(True)
        await until_results(old, *[SUCCESS] * 3)
        await until(lambda: len(second.sent) == len(second.heard) == 3, "the heir reports all")
        assert first.sent == first.heard == []

    async def test_report_waits_for_a_reporter_with_its_own_start(self):
        over, first, second = [], Listener(), Listener()
        old = await self.start(
            services=[first],
            builders=[builder("b", Wait(lambda: over))],
            schedulers=[AnyBranchScheduler(name="any", builderNames=["b"])],
        )
        heir = await self.start(services=[second], is_active=False)
        await add_change(old, "r")
        await until_results(old, None)
        async with heir.initLock:
            old.botmaster.cleanShutdown(stopReactor=False)
            await until(lambda: not first.running, "the drain begins")
            over.append(True)
            await until_results(old, SUCCESS)
            await self.stop(old)
            books = running_layout(heir)._registry._books
            await heir.db.pool.do_with_transaction(books.forget, old.masterid)
        await until(lambda: second.sent, "the heir reports it")

    async def test_slow_service_misses_no_event_and_counts_its_workers(self):
        def site(meter):
            return {"services": [meter], "workers": [worker(x) for x in ("w", "w2", "w3")]}

        async def tick(numbers):
            for nth in numbers:
                old.mq.produce(("own", "tick"), nth)
            await until_heard(old, heir)

        first, second = Meter(defer.succeed(None)), Meter(defer.Deferred())
        old = await self.start(**site(first))
        heir = await self.start(**site(second), is_active=False)
        await until(lambda: len(first.workers) == 3, "the workers log in")
        await tick(range(5))
        # The old master's last message is in time, however busy this machine is.
        async with heir.initLock:
            draining = defer.ensureDeferred(self.drain(old, heir))
            await until(lambda: not first.running, "the drain begins")
            await tick(range(5, 10))
        await until(lambda: second.parent, "the heir's service starts")
        await tick(range(10, 15))
        second.ready.callback(None)
        await draining
        await until(lambda: not old.workers.connections, "the workers leave")
        await tick(range(15, 20))
        await until(lambda: 19 in second.ticks, "the last event arrives")
        assert (first.ticks, second.ticks) == (list(range(5)), list(range(5, 20)))
        moves = [["connected", "disconnected", "connected"]] * 3
        await until(lambda: list(second.workers.values()) == moves, "each worker has moved")
