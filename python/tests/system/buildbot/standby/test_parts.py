"""Locks and machines that two masters share."""

from __future__ import annotations

from types import SimpleNamespace
from unittest.mock import Mock

import pytest
from buildbot.locks import MasterLock, RealMasterLock
from buildbot.machine.latent import AbstractLatentMachine
from buildbot.plugins import steps

from holdfast.buildbot.adapter.patches import Patches
from holdfast.buildbot.gates.locks import Locks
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
