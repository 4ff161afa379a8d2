"""What the scenarios share. They are tests of Trial, which :mod:`.forks` runs."""

# ruff: noqa: N802
from __future__ import annotations

import sqlalchemy as sa
from buildbot.config import BuilderConfig
from buildbot.process.buildstep import BuildStep
from buildbot.process.factory import BuildFactory
from buildbot.process.results import SUCCESS
from buildbot.reporters.base import ReporterBase
from buildbot.schedulers.forcesched import ForceScheduler
from buildbot.test.util.integration import TestedMaster
from buildbot.worker.local import LocalWorker
from twisted.internet import reactor
from twisted.trial import unittest

from .harness import until
from .layouts import running_layout


class Case(unittest.TestCase):
    """``layout`` is set before it runs."""

    def setUp(self):
        self._tested = {}

    async def start(self, *, is_active=True, **site):
        """Starts a master. By default, it has the builder ``b`` on the worker ``w``."""
        site = {
            "workers": [worker("w")],
            "builders": [builder("b")],
            "schedulers": [ForceScheduler(name="force", builderNames=["b"])],
            "protocols": {"null": {}},
            "collapseRequests": False,
            **site,
        }
        tested = TestedMaster()
        master = await tested.create_master(self, reactor, site, is_active=is_active)
        self._tested[master] = tested
        if not is_active:
            await until(lambda: self.layout.stands_by(master), "it stands by")
        return master

    def stop(self, master):
        return self._tested[master].shutdown()

    async def drain(self, old, heir):
        """Returns when the heir is active. The old master does not exit."""
        # If the heir stopped first, the role would come back.
        self.addCleanup(self.stop, old)
        old.botmaster.cleanShutdown(stopReactor=False)
        await until(lambda: self.layout.is_at_work(heir), "the heir is active")


def worker(name):
    return LocalWorker(name, missing_timeout=0)


def builder(name, *steps, on="w"):
    return BuilderConfig(name=name, workernames=[on], factory=BuildFactory(steps))


def add_change(master, revision, branch="b"):
    return master.data.updates.addChange(
        author="a", comments="c", files=[], revision=revision, branch=branch
    )


def column(master, query):
    return master.db.pool.do(lambda conn: list(conn.scalars(sa.text(query))))


async def until_rows(master, query, wanted):
    async def is_met():
        return sorted(await column(master, query), key=str) == wanted

    await until(is_met, f"{query} gives {wanted}")


def until_scheduled(master, *revisions):
    join = "sourcestamps s JOIN buildset_sourcestamps ON s.id = sourcestampid"
    return until_rows(master, f"SELECT revision FROM {join}", list(revisions))


def until_results(master, *results):
    return until_rows(master, "SELECT results FROM builds", list(results))


async def until_heard(sender, listener):
    """Returns when the listener has all messages that the sender has produced so far."""
    heard = []
    consumer = await listener.mq.startConsuming(lambda *got: heard.append(got), ("control", "end"))

    def is_met():
        sender.mq.produce(("control", "end"), {})
        return heard

    await until(is_met, "a message arrives")
    consumer.stopConsuming()


def warnings_of(master):
    """The warnings that a master gives ``holdfast-buildbot status``."""
    return " ".join(running_layout(master).warnings)


class Wait(BuildStep):
    def __init__(self, is_over):
        super().__init__()
        self._is_over = is_over

    async def run(self):
        await until(self._is_over, "the test ends the step")
        return SUCCESS


class Generator:
    def __init__(self, *keys):
        self.wanted_event_keys = keys

    def check(self):
        pass

    def generate(self, _master, _reporter, key, message):
        return key, message


class Reporter(ReporterBase):
    name = "reporter"

    def __init__(self, *keys):
        super().__init__([Generator(*keys)])
        self.sent = []

    def sendMessage(self, reports):
        self.sent += reports
