"""A site's code that raises, calls itself, or replaces Buildbot's."""

# ruff: noqa: N802, N803
from __future__ import annotations

import sqlalchemy as sa
from buildbot.changes.base import ChangeSource, ReconfigurablePollingChangeSource
from buildbot.changes.filter import ChangeFilter
from buildbot.process.properties import renderer
from buildbot.process.results import EXCEPTION, SUCCESS
from buildbot.schedulers.basic import AnyBranchScheduler
from buildbot.schedulers.timed import Periodic
from buildbot.util.state import StateMixin
from twisted.internet import defer, reactor, task, threads

from tests.support.scale import NEVER

from .cases import (
    Case,
    Reporter,
    add_change,
    builder,
    until_results,
    until_rows,
    until_scheduled,
    warnings_of,
)
from .harness import ended, until
from .layouts import STOCK, running_layout

PATCHES = """
from buildbot.process.build import Build

def stop(build, why='none', *more, stock=Build.stopBuild):
    return stock(build, why, *more)

def create(build, *args, stock=Build.__init__):
    stock(build, *args)

Build.stopBuild, Build.__init__ = stop, create
"""


def scheduler(kind=AnyBranchScheduler, **options):
    return kind(name=kind.__name__, builderNames=["b"], **options)


def ask_own_database(*_):
    with sa.create_engine("sqlite://").connect() as conn:
        conn.exec_driver_sql("SELECT * FROM missing")


class AsOnStock(Case):
    """These also run on stock Buildbot."""

    async def test_filter_that_raises_gets_one_attempt(self):
        asked = []

        def is_wanted(change):
            asked.append(change.revision)
            return {"good": lambda: True, "sql": ask_own_database}[change.revision]()

        master = await self.start(schedulers=[scheduler(change_filter=ChangeFilter(is_wanted))])
        for revision in (revisions := [*["bad"] * 20, "sql", "good"]):
            await add_change(master, revision)
        await until_scheduled(master, "good")
        assert asked == revisions
        assert len(self.flushLoggedErrors(KeyError)) == 20
        [failure] = self.flushLoggedErrors(sa.exc.OperationalError)
        assert "ask_own_database" in failure.getTraceback()
        await until_results(master, SUCCESS)

    async def test_code_that_raises_keeps_its_state(self):
        async def count_and_raise(service, name):
            await service.setState(name, await service.getState(name, 0) + 1)
            raise KeyError(name)

        class Scheduler(AnyBranchScheduler):
            async def gotChange(self, change, important):
                await super().gotChange(change, important)
                await count_and_raise(self, "own change")

            def stableTimerFired(self, timer_name):
                del self._stable_timers[timer_name]
                return defer.ensureDeferred(count_and_raise(self, "own timer"))

        class Source(ChangeSource, StateMixin):
            def activate(self):
                return count_and_raise(self, "own activation")

        schedulers, source = [scheduler(Scheduler, treeStableTimer=0.01)], Source(name="source")
        master = await self.start(schedulers=schedulers, change_source=source)
        await add_change(master, "r")
        query = "SELECT value_json FROM object_state WHERE name LIKE 'own %'"
        await until_rows(master, query, ["1"] * 3)
        errors = []
        await until(lambda: errors.extend(self.flushLoggedErrors(KeyError)) or errors[2:], "logs")
        assert len(errors) == 3

    async def test_patches_of_master_cfg_are_taken(self):
        exec(PATCHES, {})
        master = await self.start(schedulers=[scheduler()])
        await add_change(master, "r")
        await until_results(master, SUCCESS)

    async def test_scheduler_fires_its_own_timer(self):
        class Hasty(AnyBranchScheduler):
            async def gotChange(self, change, important):
                await super().gotChange(change, important)
                name = self.getTimerNameForChange(change)
                self._stable_timers[name].cancel()
                if change.revision == "awaited":
                    await self.stableTimerFired(name)
                else:
                    await task.deferLater(reactor, 0, self.stableTimerFired, name)

        master = await self.start(schedulers=[scheduler(Hasty, treeStableTimer=NEVER)])
        await add_change(master, "awaited")
        await add_change(master, "called back")
        await until_scheduled(master, "awaited", "called back")
        await until_results(master, SUCCESS, SUCCESS)

    async def test_activation_calls_the_scheduler_itself(self):
        class Awaiting(AnyBranchScheduler):
            async def activate(self):
                await self.deactivate()
                await super().activate()

        class CallingBack(AnyBranchScheduler):
            async def activate(self):
                await task.deferLater(reactor, 0, self.deactivate)
                await super().activate()

        class Eager(Periodic):
            def getNextBuildTime(self, _lastActuated):
                return defer.succeed(None)

            async def activate(self):
                await super().activate()
                await self._actuate()

        eager = scheduler(Eager, periodicBuildTimer=NEVER)
        master = await self.start(schedulers=[scheduler(Awaiting), scheduler(CallingBack), eager])
        await add_change(master, "r")
        await until_results(master, *[SUCCESS] * 3)

    async def test_reconfiguration_stops_and_starts_the_service_itself(self):
        class Restarting:
            async def reconfigService(self, *args, **kwargs):
                await super().reconfigService(*args, **kwargs)
                if self.running:
                    await self.stopService()
                    await self.startService()

        class Scheduler(Restarting, AnyBranchScheduler):
            pass

        class Poller(Restarting, ReconfigurablePollingChangeSource):
            async def poll(self):
                if found:
                    await add_change(self.master, found.pop())

        found, own, poller = [], scheduler(Scheduler), Poller(name="poller")
        master = await self.start(schedulers=[own], change_source=poller)
        own.configured = poller.configured = False
        await ended(master.doReconfig(), "the reconfiguration")
        await until(lambda: self.layout.is_at_work(master), "both run again")
        if self.layout.name != STOCK:
            assert running_layout(master).owned() == {"poller"}
        found.append("r")
        poller.force()
        await until_results(master, SUCCESS)

    async def test_reporter_gets_any_message(self):
        reporter, circle = Reporter(("own", None, "said")), []
        circle.append(circle)
        master = await self.start(services=[reporter])
        messages = ["x" * 60_000, None, circle, {"object": object()}, {(1, 2): 3}, {"last": 1}]
        for nth, message in enumerate(messages):
            master.mq.produce(("own", str(nth), "said"), message)
        await until(lambda: len(reporter.sent) == len(messages), "all are reported")
        assert [message for _, message in sorted(reporter.sent)] == messages

    async def test_overrides_have_further_arguments_and_plain_results(self):
        calls = []

        class Poller(ReconfigurablePollingChangeSource):
            def force(self, why=None):
                return why

            def activate(self, why=None):
                calls.append(why)

        class Listener(ChangeSource):
            force = True

        class Scheduler(AnyBranchScheduler):
            def stableTimerFired(self, name, why=None):
                return name, why

        poller, timed = Poller(name="poller"), scheduler(Scheduler)
        await self.start(change_source=[poller, Listener(name="listener")], schedulers=[timed])
        assert poller.force(why="own") == "own"
        await defer.maybeDeferred(poller.activate, "own")
        assert calls == [None, "own"]
        assert await defer.maybeDeferred(timed.stableTimerFired, name=1, why=2) == (1, 2)


class BeyondStock(Case):
    async def test_skipped_changes_are_named_and_scheduled_again(self):
        from holdfast.buildbot import admin

        answers = {}
        fussy = scheduler(fileIsImportant=lambda change: answers[change.revision])
        master = await self.start(schedulers=[fussy])
        for revision in "123456":
            await add_change(master, revision)
        await until(lambda: " and 1 more" in warnings_of(master), "the status names them")
        assert "changes/6 by 'AnyBranchScheduler'" in warnings_of(master)
        assert len(self.flushLoggedErrors(KeyError)) == 6
        answers.update({one: one == "2" for one in "123456"})
        assert await threads.deferToThread(admin.main, ["retry", self.layout.url, "--all"]) == 0
        await until_scheduled(master, "2")
        await until(lambda: not warnings_of(master), "the warning ends")
        await until_results(master, SUCCESS)

    async def test_statement_that_the_masters_database_refuses_gets_three_attempts(self):
        attempts = []

        class Scheduler(AnyBranchScheduler):
            def gotChange(self, change, _important):
                attempts.append(change)
                return self.master.db.pool.do(lambda conn: conn.exec_driver_sql("nonsense"))

        master = await self.start(schedulers=[scheduler(Scheduler)])
        await add_change(master, "r")
        await until(lambda: "changes/1" in warnings_of(master), "it is skipped")
        assert len(attempts) == 3
        assert self.flushLoggedErrors(sa.exc.DBAPIError)

    async def test_error_of_the_sites_own_database_retries_no_build(self):
        broken, asked = builder("b"), []

        @renderer
        def locks(properties):
            asked.append(properties)
            return ask_own_database() if asked[1:] else []

        broken.locks = locks
        master = await self.start(schedulers=[scheduler()], builders=[broken])
        await add_change(master, "r")
        await until_results(master, EXCEPTION)
        await until_rows(master, "SELECT complete FROM buildsets", [1])
        assert self.flushLoggedErrors(sa.exc.OperationalError)

    async def test_message_that_is_lost_blocks_no_later_report(self):
        from holdfast.buildbot.shared.reports import delivery

        delivery.KEPT_MAX = 2
        master = await self.start(services=[reporter := Reporter(("own", None))])
        for name in "abc":
            master.mq.produce(("own", name), name * 60_000)
        await until(lambda: reporter.sent[1:], "the newest are reported")
        assert sorted(key[1] for key, _ in reporter.sent) == ["b", "c"]
        await until_rows(
            master, "SELECT name FROM object_state WHERE value_json LIKE '%\"key\"%'", []
        )
