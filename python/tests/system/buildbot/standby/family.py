"""The ``master.cfg`` of a site whose builds trigger others, and resume."""

from __future__ import annotations

import os

from buildbot.plugins import schedulers, steps, util, worker

from tests.system.buildbot.shared.resuming import GATE

from . import parts

RESUMING = {"resume": ["five", "red", "parent", "long"], "repeatable": ["a", "b", "d", "e"]}


def configuration(basedir, *, plugin, has_far=False, is_far=False, **options):
    """With ``is_far``, a master without a standby that has only the builder ``far``."""
    site = os.path.dirname(basedir)

    def gate(name="run", **more):
        command = ["sh", "-c", f'{GATE}; echo "$2"', site, util.Property("buildername"), name]
        return steps.SetPropertyFromCommand(name=name, command=command, property=name, **more)

    def trigger(name, **more):
        return steps.Trigger(name=name, schedulerNames=[name], **more)

    def builder(name, workers, *its_steps, **more):
        factory = util.BuildFactory(its_steps)
        return util.BuilderConfig(name, workernames=workers.split(), factory=factory, **more)

    def is_admitted(its_builder, *_):
        return not os.path.exists(f"{site}/hold-{its_builder.name}")

    own = {"standby": False, "everywhere": []} if is_far else RESUMING
    c = parts.configuration(basedir, plugin={**plugin, **own}, **options)
    if is_far:
        far = builder("far", "worker-c", gate(), gate("tidy", alwaysRun=True))
        c.update(workers=[worker.Worker("worker-c", "secret")], builders=[far], schedulers=[])
        return c
    waits = {"waitForFinish": True}
    c["workers"] = [worker.Worker(name, "secret") for name in ("one", "two")]
    c["workers"].append(worker.Worker("small", "secret", max_builds=1))
    c["builders"] = [
        builder("five", "one", gate("a"), gate("b"), trigger("c", **waits), gate("d"), gate("e")),
        builder("red", "one two", gate("a"), steps.Test(command="false"), gate("b")),
        builder("parent", "one two", trigger("forgotten"), trigger("children", **waits)),
        builder("long", "small", gate("a"), gate("b")),
        builder("urgent", "small", gate()),
    ]
    c["schedulers"] = [
        schedulers.AnyBranchScheduler(
            one.name, change_filter=util.ChangeFilter(project=one.name), builderNames=[one.name]
        )
        for one in c["builders"]
    ]
    c["builders"] += [
        builder("child", "two", trigger("c", **waits)),
        builder("leaf", "two", gate()),
        builder("queued", "two", gate(), canStartBuild=is_admitted),
        builder("loose", "two", gate(), canStartBuild=is_admitted),
    ]
    c["schedulers"] += [
        schedulers.Triggerable("c", builderNames=["leaf"]),
        schedulers.Triggerable("forgotten", builderNames=["loose"]),
        schedulers.Triggerable("children", builderNames=["child", "queued", *["far"] * has_far]),
    ]
    c["prioritizeBuilders"] = lambda _, all_: sorted(all_, key=lambda one: one.name != "urgent")
    return c
