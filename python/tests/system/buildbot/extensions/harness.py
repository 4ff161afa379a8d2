"""Makes Buildbot's harness for integration tests start its masters in a layout."""

from __future__ import annotations

import sys
import threading
import time

import sqlalchemy as sa
from buildbot.config.master import MasterConfig
from buildbot.db import enginestrategy
from buildbot.db.model import Model
from buildbot.test.fake.reactor import TestReactor
from buildbot.test.util.integration import DictLoader, TestedMaster
from buildbot.util.twisted import async_to_deferred
from buildbot_worker.null import LocalWorker
from twisted.internet import defer, process, reactor, task

from tests.support.scale import HANG

from .layouts import Supervisor

TICK_S = 1 / 32
"""Sums of it are exact, and some tests compare times."""


async def until(is_met, what, clock=reactor):
    """Waits for a condition. A simulated clock moves meanwhile, for the plug-in's timers."""
    deadline = time.monotonic() + HANG
    while not await defer.maybeDeferred(is_met):
        assert time.monotonic() < deadline, f"not within {HANG} s: {what}"
        await task.deferLater(reactor, TICK_S)
        if clock is not reactor:
            clock.advance(TICK_S)


@async_to_deferred
async def ended(work, what, clock=reactor):
    """Returns the result of a Deferred, as :func:`until` waits."""
    ending = defer.DeferredList([work])
    await until(lambda: ending.called, what, clock)
    return await work


def install(layout):
    create, shut_down = TestedMaster.create_master, TestedMaster.shutdown
    firsts = {}

    def load(loader):
        # A test may give a reconfiguration a new dictionary.
        site = loader.config_dict
        url, supervisor = firsts.setdefault(loader, (site.get("db_url"), Supervisor(layout)))
        return MasterConfig.loadFromDict(layout.complete({**site, "db_url": url}, supervisor), "c")

    @async_to_deferred
    async def create_master(tested, case, clock, site, basedir=None, *, is_active=True):
        site["db_url"] = layout.database()
        if clock is not reactor and layout.name == "separate-standby":
            _write_checkpoints_at_once()
        master = await ended(create(tested, case, clock, site, basedir), "the start", clock)
        if is_active:
            await until(lambda: layout.is_at_work(master), "the plug-in is at work", clock)
            layout.has_worked = True
        return master

    DictLoader.loadConfig = load
    TestedMaster.create_master = create_master
    TestedMaster.shutdown = lambda one: ended(shut_down(one), "the stop", one.master.reactor)
    TestReactor.callFromThread = _call_from_thread
    # Buildbot's fakes await this, but it returns None.
    attach = LocalWorker.setServiceParent
    LocalWorker.setServiceParent = lambda *arguments: defer.maybeDeferred(attach, *arguments)
    # The tables exist, and SQLite would read their schema for each query.
    Model.upgrade = lambda _: defer.succeed(None)
    enginestrategy.NullPool = sa.QueuePool
    for name in ("test_integration_mastershell", "interop.test_interruptcommand"):
        if module := sys.modules.get(f"buildbot.test.integration.{name}"):
            module.asyncSleep = _sleep_once_a_command_runs


@async_to_deferred
async def _sleep_once_a_command_runs(seconds):
    """These tests give a command one second to start, which a busy machine exceeds."""
    await until(lambda: process.reapProcessHandlers, "the command runs")
    await task.deferLater(reactor, seconds)


def _write_checkpoints_at_once():
    """With a simulated clock, tests expect each write to end in its call, as the database's do."""
    from holdfast.buildbot.separate.checkpoints import records

    records.deferred_of = lambda future: defer.execute(future.result)


def _call_from_thread(_clock, function, *args, **kwargs):
    """The simulated reactor expects no threads, but the client of the cluster has one."""
    if threading.current_thread() is threading.main_thread():
        function(*args, **kwargs)
    else:
        reactor.callFromThread(function, *args, **kwargs)
