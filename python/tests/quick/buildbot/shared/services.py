"""A site's own scheduler, poller and reporter, into which a test puts its code."""

# ruff: noqa: N802
from __future__ import annotations

import sqlite3

import sqlalchemy as sa
from buildbot.changes.base import ReconfigurablePollingChangeSource
from buildbot.reporters.base import ReporterBase
from buildbot.schedulers.basic import AnyBranchScheduler
from buildbot.util.state import StateMixin
from buildbot.util.twisted import async_to_deferred
from twisted.internet import defer

from holdfast.buildbot.core.outage import blame_database

POLL_S = 60


class Scripted:
    """Lists its ``events``, and calls the function in ``on`` that has the name of the event."""

    def __init__(self, on=None, **arguments):
        super().__init__(**arguments)
        self.on, self.events = on or {}, []

    async def happen(self, event):
        self.events.append(event)
        if event in self.on:
            await defer.maybeDeferred(self.on[event], self)

    @async_to_deferred
    async def activate(self):
        await self.happen("activate")
        await super().activate()

    @async_to_deferred
    async def deactivate(self):
        await super().deactivate()
        await self.happen("deactivate")


class Scheduler(Scripted, AnyBranchScheduler):
    """The revision of each change is an event, before the change is built."""

    def __init__(self, on=None, name="scheduler", **arguments):
        super().__init__(on, name=name, builderNames=["b"], **arguments)

    @async_to_deferred
    async def reconfigService(self, **arguments):
        if self.running:
            await self.happen("reconfigure")
        await super().reconfigService(**arguments)

    @async_to_deferred
    async def gotChange(self, change, important):
        await self.happen(change.revision)
        await super().gotChange(change, important)

    def build(self, revision, **more):
        return self.addBuildsetForSourceStamps(sourcestamps=sources(revision), reason="own", **more)


class Poller(Scripted, ReconfigurablePollingChangeSource, StateMixin):
    """Sets its progress first, and then adds the new ``commits``. Each is an event before that."""

    def __init__(self, commits=(), on=None, **arguments):
        arguments = {"name": "poller", "pollInterval": POLL_S, "pollAtLaunch": True, **arguments}
        super().__init__(on, **arguments)
        self.commits = list(commits)

    async def poll(self):
        await self.happen("poll")
        if new := self.commits[await self.getState("seen", 0) :]:
            await self.setState("seen", len(self.commits))
        for revision in new:
            await self.happen(revision)
            await self.master.add_change(revision)


class Reporter(ReporterBase):
    """Is its own generator. Records each message in ``got``, and then calls ``send``."""

    name = "mail"

    def checkConfig(self, events, send=list):
        self.generators, self.got, self.wanted_event_keys, self._send = [], {}, events, send

    def reconfigService(self, *_):
        return super().reconfigService([self])

    def generate(self, _master, _reporter, key, message):
        self.got[key] = message
        return message

    def sendMessage(self, _reports):
        return self._send()


def sources(revision):
    return [{"revision": revision, "branch": "", "repository": "", "project": "", "codebase": ""}]


def fail(*_):
    raise ValueError("a mistake in master.cfg")


def share_an_outage(*_):
    """Buildbot's caches pass on the error of another caller's read."""
    error = sa.exc.OperationalError("SELECT", (), sqlite3.OperationalError("disk I/O error"))
    raise blame_database(error)
