"""The ``master.cfg`` of a site that decides what runs where, and whose builds need each other."""

from __future__ import annotations

import os

from buildbot.plugins import schedulers, steps, util, worker
from twisted.internet import defer

from . import parts
from .parts import alone, builder

UNANSWERED = []
"""For each call of ``nextBuild`` that is still open, a function that answers it."""


def next_worker(_builder, slots, request):
    """Keeps pull requests off the workers for releases."""
    is_pull = request.sources[""].revision.startswith("pull")
    by_name = {one.worker.name: one for one in slots}
    names = ["absent"] if is_pull else ["apart", "two"]
    return next((by_name[name] for name in names if name in by_name), None)


def configuration(basedir, **options):
    site = os.path.dirname(basedir)

    def next_build(_builder, requests):
        if not os.path.exists(f"{basedir}/mute"):
            return requests[0]
        answer = defer.Deferred()
        UNANSWERED.append(lambda: answer.callback(requests[0]))
        return answer

    def trigger(name):
        return steps.Trigger(schedulerNames=[name], waitForFinish=True)

    c = parts.configuration(basedir, **options)
    database = next(one.locks for one in c["builders"] if one.name == "locked")
    board = [util.WorkerLock("board").access("exclusive")]
    deaf = ["sh", "-c", f"trap '' TERM; {parts.ALONE}", site, "db", util.Property("revision")]
    tidy = ["sh", "-c", parts.ALONE, site, "tidy", "tidy"]
    scheduled = [
        builder("mixed", "apart two absent", alone(site, "mixed"), nextWorker=next_worker),
        builder("mute", "one", alone(site, "mute"), nextBuild=next_build),
        builder("deaf", "apart", steps.ShellCommand(command=deaf, sigtermTime=8), locks=database),
        builder(
            "tidy", "one", alone(site, "work"), steps.ShellCommand(command=tidy, alwaysRun=True)
        ),
        builder("mother", "one", trigger("twins")),
        builder("aunt", "two", trigger("cousin")),
        builder("keeper", "two", trigger("cousin"), locks=database),
    ]
    c["workers"].append(worker.Worker("apart", "secret"))
    c["builders"] += [
        *scheduled,
        *(builder(name, "one", alone(site, "board", locks=board)) for name in ("first", "second")),
        builder("cousin", "one", alone(site, "cousin")),
    ]
    c["schedulers"] += [
        *(parts.scheduler(one.name) for one in scheduled),
        schedulers.Triggerable("twins", builderNames=["first", "second"]),
        schedulers.Triggerable("cousin", builderNames=["cousin"]),
    ]
    return c
