"""The steps and services of the simulated site. They record their work in ``master.rig``."""

# ruff: noqa: N802
from __future__ import annotations

import json

from buildbot.changes.base import ReconfigurablePollingChangeSource
from buildbot.config import BuilderConfig
from buildbot.process.buildstep import BuildStep
from buildbot.process.factory import BuildFactory
from buildbot.process.results import SUCCESS
from buildbot.reporters.base import ReporterBase
from buildbot.schedulers.basic import AnyBranchScheduler
from buildbot.worker import Worker
from buildbot.www.hooks.base import BaseHookHandler
from twisted.internet import defer


class Step(BuildStep):
    """Runs until it is finished or interrupted if the master ``holds`` its name."""

    running = None

    def run(self):
        rig = self.master.rig
        rig.steps.append(f"{self.name} {self.build.getAllSourceStamps()[0].revision}")
        if self.name not in rig.holds:
            return defer.succeed(SUCCESS)
        self.running = rig.running[self.name] = defer.Deferred()
        return self.running

    def interrupt(self, reason):
        interrupting = BuildStep.interrupt(self, reason)
        if self.running is not None and not self.running.called:
            self.running.callback(SUCCESS)
        return interrupting


class Push(BaseHookHandler):
    def getChanges(self, request):
        return json.load(request.content), None


class Poller(ReconfigurablePollingChangeSource):
    """Adds the site's new ``commits``."""

    def __init__(self):
        super().__init__(name="poller", pollInterval=1)

    async def poll(self):
        state, commits = self.master.db.state, list(self.master.rig.site.commits)
        objectid = await state.getObjectId(self.name, "Poller")
        if new := commits[await state.getState(objectid, "seen", 0) :]:
            for one in new:
                await self.master.data.updates.addChange(revision=one)
            await state.setState(objectid, "seen", len(commits))


class Reporter(ReporterBase):
    """Is its own generator, and records the results of builds."""

    wanted_event_keys = (("builds", None, "finished"),)

    def checkConfig(self):
        self.generators = []

    def reconfigService(self):
        return super().reconfigService([self])

    def generate(self, master, _reporter, _key, build):
        master.rig.reports.append(build["results"])

    def sendMessage(self, reports):
        pass


def builder(name="job", *steps, **options):
    """Without steps, it has one of its own name."""
    factory = BuildFactory(steps or [Step(name=name)])
    options.setdefault("collapseRequests", False)
    return BuilderConfig(name, workername="w", factory=factory, **options)


def scheduler(name="job", kind=AnyBranchScheduler, **options):
    """Gives each change to the builder of its name."""
    return kind(name=name, builderNames=[name], **options)


QUEUEING = {"workers": lambda: [Worker("w", "secret")]}
"""A configuration whose worker never connects, so that requests stay in the queue."""
