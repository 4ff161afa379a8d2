"""Speeds up a master's heartbeat in its database. For the ``master.cfg`` files of tests."""

from __future__ import annotations

import gc

from buildbot.master import BuildMaster


def beat(seconds):
    """Sets the heartbeat interval. Call it before the master runs."""
    for master in gc.get_objects():
        if isinstance(master, BuildMaster):
            master.masterHeartbeatService.step = seconds
