"""The ``master.cfg`` of a master whose build requests name their own locks. It runs in the master.

A lock is given as ``[name, maxCount, mode, count]``. A name that begins with ``local`` is one of
Buildbot's own locks. A build is *inside* while the directory ``inside`` has a file of its name.
"""

from __future__ import annotations

from pathlib import Path

from buildbot.plugins import schedulers, steps, util, worker
from buildbot.process.buildstep import BuildStep
from twisted.internet import defer

from holdfast.buildbot.locks import service, ticket
from tests.support.buildbot import cut
from tests.support.buildbot.probe import Probe

PATIENCE_S = 0.2
_inside = {}


def _rendered(key):
    @util.renderer
    def locks(properties):
        return [
            (util.MasterLock if name.startswith("local") else util.HoldfastLock)(
                name, count_max
            ).access(mode, count)
            for name, count_max, mode, count in properties.getProperty(key, [])
        ]

    return locks


def _wished(_builder, slots, request):
    return next((one for one in slots if one.worker.name == request.properties["wish"]), None)


class Inside(BuildStep):
    """Lasts until :func:`finish`."""

    name = "inside"

    async def run(self):
        name = self.getProperty("name")
        path = Path(self.master.basedir, "inside", name)
        self.over = _inside[name] = defer.Deferred()
        path.touch()
        await self.over
        path.unlink()
        return util.SUCCESS

    def interrupt(self, reason):
        interrupting = super().interrupt(reason)
        if hasattr(self, "over") and not self.over.called:
            self.over.callback(None)
        return interrupting


def finish(name):
    """Ends the step of a build that is inside."""
    _inside.pop(name).callback(None)


async def request(master, builder, properties):
    """Adds a build request; returns its id."""
    _, requests = await master.data.updates.addBuildset(
        waited_for=False,
        sourcestamps=[{"codebase": "", "repository": "", "project": ""}],
        properties={key: (value, "test") for key, value in properties.items()},
        builderids=[await master.data.updates.findBuilderId(builder)],
    )
    return next(iter(requests.values()))


def configuration(basedir, plugin, count_max=2):
    """The ``master.cfg`` dictionary. ``count_max`` applies to the lock ``fixed``."""
    service.SWEEP_S, ticket.PATIENCE_S = 0.5, PATIENCE_S
    Path(basedir, "inside").mkdir(exist_ok=True)

    def builder(name, *listed, workers=("w1", "w2", "w3"), **more):
        more.setdefault("locks", _rendered("locks"))
        factory = util.BuildFactory(listed)
        return util.BuilderConfig(name, workernames=list(workers), factory=factory, **more)

    child = {"name": "child", "locks": util.Property("locks")}
    script = 'echo $$ >"$0.new"; mv "$0.new" "$0"; exec sleep 600'
    c = {
        "services": [Probe()],
        "buildbotNetUsageData": None,
        "collapseRequests": False,
        "protocols": {"null": {}},
        "workers": [worker.LocalWorker(name) for name in ("w1", "w2", "w3")],
        "schedulers": [schedulers.Triggerable("child", ["b"])],
        "multiMaster": True,
        "builders": [
            builder("b", Inside(locks=_rendered("step_locks"))),
            builder("picky", Inside(), nextWorker=_wished),
            builder("never", Inside(), canStartBuild=lambda *_: False),
            builder(
                "parent",
                Inside(),
                steps.Trigger(["child"], waitForFinish=True, set_properties=child),
            ),
            builder(
                "shell",
                steps.ShellCommand(command=["sh", "-c", script, f"{basedir}/inside/shell"]),
                steps.SetProperty("cleaned", True, name="clean", alwaysRun=True),
            ),
        ],
    }
    if plugin is not None:
        cut.install(basedir, plugin["endpoints"])
        c["services"].append(util.Holdfast(**plugin))
        fixed = util.HoldfastLock("fixed", count_max).access("counting")
        c["workers"].append(worker.LocalWorker("locked", locks=[fixed]))
        c["builders"].append(builder("on-worker", Inside(), workers=["locked"], locks=[]))
        c["builders"].append(builder("in-step", Inside(locks=[fixed]), locks=[]))
    return c
