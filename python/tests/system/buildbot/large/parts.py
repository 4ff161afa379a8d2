"""The configuration of a site of any size. Its builds and reporters append lines to files.

A *unit* of size has 25 workers, 50 builders, 15 schedulers and 4 pollers.
"""

# ruff: noqa: N802
from __future__ import annotations

from pathlib import Path
from typing import Any

from buildbot.plugins import changes, reporters, schedulers, steps, util, worker
from buildbot.reporters.base import ReporterBase

WORKERS, POLLERS = 25, 4
PUSHED = 24
"""The builds of a push to ``main``, for each unit: 20 at once, and 4 that follow from them."""
LONG = 10
"""The builds of a push to ``long``, for each unit. They run while the file ``gate`` is locked."""
REPORTERS = {
    "status": lambda: reporters.BuildStartEndStatusGenerator(),
    "mail": lambda: reporters.BuildStatusGenerator(mode="all"),
}


class Recorder(ReporterBase):
    """Records each successful build in the file of its own name."""

    def checkConfig(self) -> None:
        super().checkConfig([])

    def reconfigService(self) -> Any:
        return super().reconfigService([REPORTERS[self.name]()])

    def sendMessage(self, reports: list[Any]) -> None:
        build = reports[0]["builds"][0]
        if build["results"] == util.SUCCESS:
            revision = build["buildset"]["sourcestamps"][0]["revision"]
            with Path(self.master.basedir).absolute().with_name(self.name).open("a") as file:
                print(revision, build["builder"]["name"], file=file)


class Configuration(dict):
    """The dictionary of ``master.cfg``. ``top`` is the directory above the masters."""

    def __init__(self, top: str, units: int, ports: list[int]) -> None:
        pb, web = (f"tcp:{port}:interface=127.0.0.1" for port in ports)
        super().__init__(
            buildbotNetUsageData=None,
            collapseRequests=False,
            protocols={"pb": {"port": pb}},
            www={"port": web, "change_hook_dialects": {"base": True, "poller": True}},
            workers=[worker.Worker(f"w{nth}", "secret") for nth in range(WORKERS * units)],
            services=[Recorder(name=name) for name in REPORTERS],
            builders=[],
            schedulers=[],
            change_source=[],
        )
        self._top = top
        self._locks = [util.WorkerLock("machine", 2), util.MasterLock("licence", 4 * units)]
        for nth in range(2 * units):
            self._add_project(nth)
        for nth in range(units):
            waiting = self._record("began", f"exec flock -s {top}/gate true")
            self._follow(f"long{nth}", "long", self._builders(LONG, waiting))
        for name in (f"repository{nth}" for nth in range(POLLERS * units)):
            self._follow(name, name, self._builders(1))
            options = {"category": name, "workdir": name, "pollAtLaunch": True}
            poller = changes.GitPoller(
                f"{top}/{name}", branches=["main"], pollInterval=3600, **options
            )
            self["change_source"].append(poller)

    def _add_project(self, nth: int) -> None:
        parent = self._builders(1, steps.Trigger(schedulerNames=[f"child{nth}"]))
        main = self._follow(f"main{nth}", "main", self._builders(9) + parent)
        self._schedule(schedulers.Triggerable, f"child{nth}", self._builders(1))
        self._schedule(schedulers.Dependent, f"after{nth}", self._builders(1), upstream=main)
        nightly = {"month": 2, "dayOfMonth": 28, "hour": 3, "onlyIfChanged": bool(nth % 2)}
        self._follow(f"night{nth}", "main", self._builders(4), schedulers.Nightly, **nightly)
        self._follow(f"stable{nth}", "stable", self._builders(2), treeStableTimer=60)

    def _follow(
        self, name: str, category: str, builders: list[str], kind: Any = None, **options: Any
    ) -> Any:
        options["change_filter"] = util.ChangeFilter(category=category)
        return self._schedule(kind or schedulers.SingleBranchScheduler, name, builders, **options)

    def _schedule(self, kind: Any, name: str, builders: list[str], **options: Any) -> Any:
        self["schedulers"].append(kind(name=name, builderNames=builders, **options))
        return self["schedulers"][-1]

    def _builders(self, count: int, *more: Any) -> list[str]:
        builders = self["builders"]
        listed = [steps.SetProperty(property="x", value=1), *more, self._record("built")]
        for nth in range(len(builders), len(builders) + count):
            builder = util.BuilderConfig(
                name=f"b{nth}",
                workernames=[f"w{one % len(self['workers'])}" for one in (nth, nth + 1)],
                factory=util.BuildFactory(listed),
                locks=[one.access("counting") for one in self._locks if nth % 50 == 0],
            )
            builders.append(builder)
        return [one.name for one in builders[-count:]]

    def _record(self, name: str, then: str = "") -> Any:
        line = util.Interpolate("%(src::revision)s %(prop:buildername)s")
        command = ["sh", "-c", f"echo $0 >>{self._top}/{name}; {then}", line]
        return steps.ShellCommand(name=name, command=command, logEnviron=False)
