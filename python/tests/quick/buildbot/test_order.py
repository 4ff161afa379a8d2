"""Writes that have waited for the database take effect in the order of their calls."""

# guarantee: database-identity

from __future__ import annotations

import random
from types import SimpleNamespace

import pytest
from buildbot.process.botmaster import BotMaster
from buildbot.process.builder import Builder
from buildbot.process.properties import Properties
from buildbot.worker import Worker
from buildbot.worker.protocols.base import Connection
from twisted.internet import defer, task

from holdfast.buildbot.adapter.patches import Patches
from holdfast.buildbot.gates.unusable import LOGIN_S, Unusable
from holdfast.buildbot.shared.database import order, scope


class Database:
    """Takes any write, and holds it until the outage ends."""

    def __init__(self):
        self.waiting, self.written, self.scopes = [], [], []

    def __getattr__(self, name):
        def write(*args, **kwargs):
            self.scopes.append(scope.current.get())
            self.waiting.append(defer.Deferred())
            call = (name, *args, *kwargs.values())
            return self.waiting[-1].addCallback(lambda _: self.written.append(call))

        return write

    def answer(self, seed=0):
        chance = random.Random(seed)
        while self.waiting:
            self.waiting.pop(chance.randrange(len(self.waiting))).callback(None)


class Wire(Connection):
    """A worker that answers at once."""

    def __init__(self):
        super().__init__("w")
        self.info = {}

    def remoteSetBuilderList(self, builders):  # noqa: N802
        return defer.succeed([name for name, _ in builders])

    def remotePrint(self, **_):  # noqa: N802
        return defer.succeed(None)

    def get_peer(self):
        return "w"

    def waitShutdown(self):  # noqa: N802
        return defer.succeed(None)


class Master:
    """Buildbot's own worker, builder and botmaster."""

    def __init__(self):
        self.master, self.masterid, self.reactor = self, 1, task.Clock()
        self.database = Database()
        self.data = SimpleNamespace(updates=self.database)
        self.db = SimpleNamespace(masters=self.database, state=self.database)
        self.builder, self.botmaster = Builder("b"), BotMaster()
        self.builder.config = SimpleNamespace(workernames=["w"], workerbuilddir="b")
        self.botmaster.builders = {"b": self.builder}
        self.botmaster.maybeStartBuildsForWorker = lambda _: None
        self.worker = Worker("w", "secret", missing_timeout=60)
        self.worker.parent, self.worker.workerid, self.worker.running = self, 7, True
        self.worker.info, self.worker.locks = Properties(), []
        self.workers = [self.worker]
        order.install(self, Patches())

    def log_in(self):
        self.worker.attached(Wire())

    def log_out(self):
        self.worker.conn.notifyDisconnected()


@pytest.mark.parametrize("logins", [1, 2, 150])
@pytest.mark.parametrize("stays", [True, False])
def test_worker_that_reconnects_during_an_outage_can_build_if_it_stays(logins, stays):
    for seed in range(8 if logins < 9 else 1):
        master = Master()
        master.log_in()
        master.database.answer()
        for _ in range(logins):
            master.log_out()
            master.log_in()
        if not stays:
            master.log_out()
        master.database.answer(seed)
        assert len(master.builder.workers) == stays
        stored = [name for name, *_ in master.database.written if name.startswith("worker")]
        called = ["workerConnected", "workerDisconnected"] * (logins + 1)
        assert stored == (called[:-1] if stays else called)
        assert (master.worker.missing_timer is None) == stays


def test_login_and_logout_wait_out_the_time_out_of_a_read():
    master = Master()
    master.log_in()
    master.log_out()
    master.database.answer()
    assert [one.is_patient for one in master.database.scopes[:2]] == [True, True]


@pytest.mark.parametrize(
    ("name", "key"),
    [
        ("set_worker_paused", {"workerid": 1}),
        ("set_worker_graceful", {"workerid": 1}),
        ("schedulerEnable", {"schedulerid": 1}),
        ("updateBuilderInfo", {"builderid": 1}),
        ("setMasterState", {"masterid": 1}),
        ("setState", {"objectid": 1, "name": "lastTrigger"}),
    ],
)
def test_last_write_to_a_row_wins_and_other_rows_do_not_wait(name, key):
    database, errors = Master().database, []
    write, row = getattr(database, name), list(key.values())
    write(*row, "refused").addErrback(errors.append)
    write(*row, "first")
    write(**key, value="last")
    write(*row[:-1], "another row", "other")
    database.waiting.pop().callback(None)
    database.waiting.pop(0).errback(OSError())
    database.answer()
    assert [one[-1] for one in database.written] == ["other", "first", "last"]
    assert len(errors) == 1


def test_connected_worker_without_its_builders_is_named_after_the_time_for_a_login():
    master = Master()
    unusable = Unusable(master, master.reactor.seconds)

    def warnings_later():
        assert not unusable.warnings()
        master.reactor.advance(LOGIN_S + 1)
        return unusable.warnings()

    assert not warnings_later()
    master.log_in()
    master.database.answer()
    assert not warnings_later()
    master.botmaster.workerLost(master.worker)
    assert warnings_later() == ["connected workers that no builder can use: w"]
    master.builder.config.workernames = []
    assert not warnings_later()
