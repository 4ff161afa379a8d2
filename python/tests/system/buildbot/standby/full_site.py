"""The site of ``parts.py``, with a builder under a ``HoldfastLock``. It runs inside the masters."""

from __future__ import annotations

from buildbot.plugins import schedulers, steps, util

from . import parts


def configuration(basedir, **options):
    c = parts.configuration(basedir, **options)
    factory = util.BuildFactory([steps.ShellCommand(command=["true"])])
    locks = [util.HoldfastLock("deploy").access("exclusive")]
    c["builders"].append(util.BuilderConfig("deploy", "two", factory=factory, locks=locks))
    wanted = util.ChangeFilter(project="deploy")
    c["schedulers"].append(
        schedulers.AnyBranchScheduler("deploy", change_filter=wanted, builderNames=["deploy"])
    )
    return c
