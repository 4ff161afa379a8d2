"""Locks and machines that two masters share."""

from __future__ import annotations

from types import SimpleNamespace
from unittest.mock import Mock

import pytest
from buildbot.locks import MasterLock, RealMasterLock
from buildbot.machine.latent import AbstractLatentMachine
from buildbot.plugins import steps

from holdfast.buildbot.adapter.patches import Patches
from holdfast.buildbot.gates.locks import Locks, units_of
from holdfast.buildbot.gates.traces import EXCLUSIVE
from holdfast.buildbot.gates.workers import Workers


def gated(**counts):
    botmaster = Mock()
    locks, made = Locks(SimpleNamespace(botmaster=botmaster), Patches()), []
    for name, count in counts.items():
        made.append(RealMasterLock(name))
        made[-1].setMaxCount(count)
        botmaster.addService(made[-1])
    return locks, *made


@pytest.mark.parametrize(
    ("most", "foreign", "access", "fits"),
    [
        (3, [1, 1], ("counting", 1), True),
        (3, [1, 1], ("counting", 2), False),
        (3, [1], ("exclusive", 1), False),
        (3, [], ("exclusive", 1), True),
        (float("inf"), [EXCLUSIVE], ("counting", 1), False),
    ],
)
def test_lock_is_entered_only_if_it_fits_and_with_the_turn(most, foreign, access, fits):
    locks, lock = gated(db=most)
    wanted, foreign = MasterLock("db").access(*access), [{"db": units} for units in foreign]
    locks.update(foreign, has_turn=False)
    assert not lock.isAvailable(None, wanted)
    assert locks.wants_turn == fits
    assert locks.update(foreign, has_turn=True) == fits
    assert lock.isAvailable(None, wanted) == fits


def test_steps_that_wait_for_the_turn_block_no_free_lock():
    locks, *two = gated(a=1, b=1)
    locks.update([], has_turn=False)
    needs = [(one, MasterLock(one.lockName).access("exclusive")) for one in two]
    first, second = (steps.BuildStep().get_step_factory().buildStep() for _ in range(2))
    first._locks_to_acquire, second._locks_to_acquire = needs, needs[::-1]
    first.acquireLocks()
    second.acquireLocks()
    locks.update([], has_turn=True)
    assert all(lock.isOwner(first, access) for lock, access in needs)


def test_machine_that_the_other_master_uses_stays_on():
    master, machine = Mock(), AbstractLatentMachine("host")
    stop = machine.stop_machine = Mock()
    machine.workers = [SimpleNamespace(workerid=7)]
    workers = Workers(master, Patches())
    master.machine_manager.addService(machine)
    for foreign, stops in (([7], 0), ([8], 1)):
        workers.foreign_siblings = foreign
        machine.stop_machine()
        assert stop.call_count == stops


def test_access_without_units_needs_no_turn():
    locks, lock = gated(db=1)
    locks.update([{"db": EXCLUSIVE}], has_turn=False)
    assert lock.isAvailable(None, MasterLock("db").access("counting", 0))


@pytest.mark.parametrize("foreign", [[], [{"db": 1}]], ids=["for the turn", "for the lock"])
def test_waiting_step_can_leave_twice(clock, foreign):
    (locks, lock), access = gated(db=1), MasterLock("db").access("counting")
    locks.update(foreign, has_turn=False)
    waiting = lock.waitUntilMaybeAvailable("step", access)
    assert (waiting.called, len(lock.waiting)) == (False, len(foreign))
    for _ in range(2):
        lock.stopWaitingUntilAvailable("step", access, waiting)
    clock.settle()
    assert (waiting.called, lock.waiting) == (True, [])


@pytest.mark.usefixtures("clock")
def test_other_master_learns_what_is_held_and_which_exclusive_access_is_next():
    locks, held, next_, counted, _idle = gated(held=3, next=1, counted=1, idle=1)
    access = MasterLock("any").access
    two, whole = access("counting", 2), access("exclusive")
    build = SimpleNamespace(currentStep=None, workerforbuilder=SimpleNamespace(worker=None))
    build._locks_to_acquire = [(held, two), (next_, whole)]
    held.claim(build, two)
    locks.update([{"next": 1, "counted": 1}], has_turn=True)
    for lock, wanted in [(held, whole), (next_, whole), (counted, access("counting"))]:
        lock.waitUntilMaybeAvailable("step", wanted)
    assert locks.held() == units_of(build) == {"held": 2}
    assert locks.next_exclusive() == {"next": EXCLUSIVE}
