"""Which workers a master reports as missing, and which a draining master lets go."""

from __future__ import annotations

from types import SimpleNamespace

import pytest
from buildbot.machine.base import Machine
from buildbot.machine.latent import AbstractLatentMachine
from buildbot.machine.latent import States as MachineStates
from buildbot.worker.latent import AbstractLatentWorker, States
from twisted.internet import defer

from holdfast.buildbot.adapter.patches import Patches
from holdfast.buildbot.gates.workers import Workers

pytestmark = pytest.mark.usefixtures("log")


class Manager(list):
    addService = list.append  # noqa: N815


class Worker:
    start_missing_on_startup, has_timer, conn, _old_builder_list = True, False, "open", ()

    def __init__(self, name, *, is_busy=False, **more):
        self.name, self.ends = name, []
        self.workerforbuilders = {"b": SimpleNamespace(isBusy=lambda: is_busy)}
        vars(self).update(more)

    def startMissingTimer(self):  # noqa: N802
        self.has_timer = True

    def stopMissingTimer(self):  # noqa: N802
        self.has_timer = False

    def disconnect(self):
        self.ends.append(defer.Deferred())
        return self.ends[-1]


class Latent(Worker, AbstractLatentWorker):
    start_missing_on_startup, conn, state = False, None, States.NOT_SUBSTANTIATED

    async def _soft_disconnect(self, **_):
        self.state = States.SHUT_DOWN


def gated(*workers, machines=()):
    master = SimpleNamespace(workers=Manager(), machine_manager=Manager(machines))
    gate = Workers(master, Patches())
    for one in workers:
        master.workers.addService(one)
    return gate


def test_only_the_active_master_times_absences_and_any_master_the_start_of_an_instance():
    workers = absent, _, starting, _ = Worker("a", conn=None), Worker("b"), Latent("c"), Latent("d")
    gate = gated(*workers)
    absent.startMissingTimer()
    starting.startMissingTimer()
    assert [one.name for one in workers if one.has_timer] == ["c"]
    gate.open()
    assert [one.name for one in workers if one.has_timer] == ["a", "c"]
    gate.close()
    assert [one.name for one in workers if one.has_timer] == ["c"]


def test_only_idle_workers_are_let_go_and_only_once():
    idle = Worker("idle")
    staying = (
        Worker("needed"),
        Worker("busy", is_busy=True, conn=None),
        Worker("new", _old_builder_list=None),
    )
    gate = gated(idle, *staying, Worker("absent", conn=None))
    assert gate.kept() == [idle, *staying]
    for _ in range(2):
        gate.release_idle(["needed"])
    assert (gate.leaving, len(idle.ends)) == ({"idle"}, 1)
    idle.ends[0].callback(None)
    assert gate.leaving == set()


def test_idle_instance_is_stopped():
    gate = gated(worker := Latent("cloud", state=States.SUBSTANTIATED))
    assert gate.has_machines()
    gate.release_idle([])
    assert (gate.has_machines(), worker.ends) == (False, [])


@pytest.mark.parametrize("state", MachineStates)
def test_only_a_started_machine_is_stopped(state):
    machine, stops = AbstractLatentMachine("host"), []
    machine.state, machine._stop = state, lambda: defer.succeed(stops.append(None))
    gate = gated(machines=[Machine("always on"), machine])
    gate.release_idle([])
    assert gate.has_machines() == (state is not MachineStates.STOPPED)
    assert bool(stops) == (state is MachineStates.STARTED)
