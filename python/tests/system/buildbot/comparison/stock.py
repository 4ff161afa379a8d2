"""The ``master.cfg`` of a site that uses Buildbot's ways to steer builds, and knows no Holdfast.

A lock or an order that is not kept makes a step fail, so it shows in the results.
"""

from __future__ import annotations

from buildbot.plugins import schedulers, steps, util, worker

WORKERS = {
    "mixed": ["release-1", "release-2", "outsider"],
    "licensed": ["one", "two"],
    "queue": ["one"],
    "deploy": ["one"],
    "migrate": ["two"],
    "flash": ["board-1"],
    "measure": ["board-2"],
    "parent": ["one"],
    "left": ["two"],
    "right": ["two"],
    "strict": ["one"],
    "warned": ["two"],
    "stopped": ["one"],
}
"""The workers of each builder."""
TRIGGERED = ["left", "right"]

# The kernel frees the file however the command ends. If it is taken, two commands are inside.
WORK = """
exec 3>>"$0/inside-$2"
flock -n 3 || exit 1
echo "$NUMBER" >"$0/began-$1"
while [ -e "$0/hold-$1" ]; do sleep 0.3 3>&-; done
[ -z "$AFTER" ] || [ -e "$0/ended-$AFTER" ] || exit 1
: >"$0/ended-$1"
"""
# As make, it warns only when it compiles the file. Buildbot also searches the command's text.
COMPILE = "[ -e one.o ] || echo one.c:1: warn''ing: unused; touch one.o"


def configuration(place, *, db_url, workers_port, web_port):
    """Returns ``BuildmasterConfig``. ``place`` is the directory of the scenario."""
    board = [util.MasterLock("board").access("exclusive")]
    names = sorted({name for its in WORKERS.values() for name in its})
    return {
        "db": {"db_url": db_url},
        "buildbotNetUsageData": None,
        "protocols": {"pb": {"port": f"tcp:{workers_port}:interface=127.0.0.1"}},
        "www": {
            "port": f"tcp:{web_port}:interface=127.0.0.1",
            "change_hook_dialects": {"base": True},
        },
        "workers": [
            worker.Worker(name, "secret", locks=board if name.startswith("board") else None)
            for name in names
        ],
        "builders": _builders(str(place)),
        "schedulers": _schedulers(),
        "collapseRequests": False,
        "prioritizeBuilders": lambda _, builders: sorted(builders, key=lambda one: one.name),
        "services": [],
    }


def _schedulers():
    def scheduler(name, builder, priority=0, **wanted):
        its = util.ChangeFilter(project=builder, **wanted)
        return schedulers.AnyBranchScheduler(
            name, change_filter=its, builderNames=[builder], priority=priority
        )

    return [
        *(scheduler(name, name, branch_not_eq="urgent") for name in WORKERS),
        scheduler("urgent", "queue", priority=10, branch="urgent"),
        schedulers.Triggerable("children", builderNames=TRIGGERED),
    ]


def _is_release(request):
    return request.sources[""].branch == "release"


def _releases_first(_builder, requests):
    return min(requests, key=lambda one: (not _is_release(one), one.id))


def _trusted_for_releases(_builder, free, request):
    fit = [one for one in free if one.worker.name.startswith("release") == _is_release(request)]
    return fit[0] if fit else None


def _has_licence(_builder, offered, _request):
    return offered.worker.name == "two"


def _builders(place):
    # A revision is "ROUND/NAME", and each round has its own directory.
    directory = util.Transform(lambda it: f"{place}/{it.split('/')[0]}", util.Property("revision"))
    request = util.Transform(
        lambda it, builder: f"{builder}.{it.split('/')[1]}",
        util.Property("revision"),
        util.Property("buildername"),
    )

    def work(alone_in=request, kind=steps.ShellCommand, first=":", **more):
        env = {"NUMBER": util.Interpolate("%(prop:buildnumber)s")}
        env["AFTER"] = util.Property("after", "")
        command = ["sh", "-c", first + WORK, directory, request, alone_in]
        return kind(name="work", command=command, env=env, logEnviron=False, **more)

    def mark(name, **more):
        command = ["sh", "-c", f': >"$0/ended-$1.{name}"', directory, request]
        return steps.ShellCommand(name=name, command=command, **more)

    database = [util.MasterLock("database").access("exclusive")]
    disk = [util.WorkerLock("disk").access("counting")]
    clean = steps.ShellCommand(name="clean", command="rm -f one.o")
    warn = steps.Compile(command=COMPILE, logEnviron=False, warnOnWarnings=True)
    strict = work(kind=steps.Compile, first=COMPILE, maxWarnCount=0)
    tidy = mark("tidy", alwaysRun=True)
    factories = {
        "deploy": [clean, work("database")],
        "migrate": [clean, work("database", locks=database)],
        "flash": [clean, work("board")],
        "measure": [clean, work("board")],
        "parent": [steps.Trigger(schedulerNames=["children"], waitForFinish=True), mark("publish")],
        "left": [work("disk", locks=disk)],
        "right": [work("disk", locks=disk)],
        "strict": [clean, strict, mark("publish"), tidy],
        "warned": [clean, warn, work()],
        "stopped": [work(haltOnFailure=True), mark("publish"), tidy],
    }
    settings = {
        "mixed": {"nextBuild": _releases_first, "nextWorker": _trusted_for_releases},
        "licensed": {"canStartBuild": _has_licence},
        "queue": {"collapseRequests": True},
        "deploy": {"locks": database},
    }
    return [
        util.BuilderConfig(
            name,
            workernames=workers,
            factory=util.BuildFactory(factories.get(name, [clean, work()])),
            **settings.get(name, {}),
        )
        for name, workers in WORKERS.items()
    ]
