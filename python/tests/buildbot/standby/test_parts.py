"""Locks that count another master's units, and the digest of a configuration."""

from __future__ import annotations

from types import SimpleNamespace

import pytest
from buildbot.config.master import MasterConfig
from buildbot.locks import MasterLock, RealMasterLock
from buildbot.plugins import steps, util, worker

from holdfast.buildbot.core.patches import Patches
from holdfast.buildbot.shared.database.leftovers import EXCLUSIVE
from holdfast.buildbot.shared.standby.configuration import digest_of
from holdfast.buildbot.shared.standby.locks import Locks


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
    botmaster = SimpleNamespace(addService=lambda _: None)
    locks, lock = Locks(SimpleNamespace(botmaster=botmaster), Patches()), RealMasterLock("db")
    botmaster.addService(lock)
    lock.setMaxCount(most)
    wanted, foreign = MasterLock("db").access(*access), [{"db": units} for units in foreign]
    locks.update(foreign, has_turn=False)
    assert not lock.isAvailable(None, wanted)
    assert locks.wants_turn == fits
    assert locks.update(foreign, has_turn=True) == fits
    assert lock.isAvailable(None, wanted) == fits


def digest(host="a", names=("x", "y"), password="secret", command="make", salt="salt"):
    upload = steps.FileUpload(workersrc="out", masterdest=f"/srv/{host}/out")
    factory = util.BuildFactory([steps.ShellCommand(command=command, env={"FROM": host}), upload])
    c = {
        "workers": [worker.Worker(name, password) for name in names],
        "builders": [
            util.BuilderConfig(one, workernames=[*names], factory=factory) for one in names
        ],
        "protocols": {"pb": {"port": 9000 + ord(host)}},
        "multiMaster": True,
        "buildbotNetUsageData": None,
    }
    return digest_of(MasterConfig.loadFromDict(c, "master.cfg"), salt, f"/srv/{host}", host)


def test_digest_ignores_only_what_rightly_differs():
    assert digest() == digest(host="b") == digest(names=("y", "x"))
    others = [digest(names=["x"]), digest(password="new"), digest(command="ninja"), digest(salt="")]
    assert digest() not in others
