"""Builders that resume or must start over, and what their tests share."""

from __future__ import annotations

import json
import operator
import os

from buildbot.plugins import schedulers, secrets, steps, util, worker
from buildbot.process.build import Build
from buildbot.worker import AbstractLatentWorker
from twisted.internet import defer, task

from holdfast.buildbot.shared.retries import directories, returns
from tests.support.scale import NEVER

SECRET = "open-sesame"
GATE = 'touch "$2"; echo "$2" >>"$0/ran-$1"; while [ -e "$0/hold-$1-$2" ]; do sleep 0.3; done'

MAKE = f"[ -e one.o ] || echo one.c:1: warn''ing: unused; touch one.o; {GATE}"
"""As ``make``, it warns only when it compiles the file. Buildbot also searches the command."""


class Do(steps.BuildStep):
    """Calls a function with itself."""

    name = "do"

    def __init__(self, function, **kwargs):
        super().__init__(**kwargs)
        self.function = function

    async def _run(self):
        await defer.maybeDeferred(self.function, self)
        return util.SUCCESS

    def run(self):
        return defer.Deferred.fromCoroutine(self._run())


class OwnBuild(Build):
    def startNextStep(self):  # noqa: N802
        self.setProperty("own", True, "OwnBuild")
        return super().startNextStep()


class Latent(AbstractLatentWorker):
    """Its instance runs inside the master."""

    def start_instance(self, _build):
        from buildbot_worker.bot import Worker

        login = ("127.0.0.1", self.properties["port"], self.name, "secret")
        self.instance = Worker(*login, self.master.basedir, 600, protocol="pb")
        self.instance.startService()
        return defer.succeed(True)

    def stop_instance(self, _fast=False):
        return self.instance.stopService()


async def remember(step):
    # Each quote takes four bytes in a row.
    step.setProperty("large", '"' * 20_000 + "é", "remember")
    step.setProperty("larger", "x" * 60_000, "remember")
    step.setStatistic("tests", 7)
    step.build.env["FLAVOUR"] = "sweet"
    await step.setBuildData("data", b"kept", "remember")
    await step.addURL("report", "http://127.0.0.1/report")


async def recall(step):
    build = step.build
    data = await step.master.db.build_data.getBuildData(build.buildid, "data")
    results = [one.results for one in build.executedSteps]
    tests = build.getSummaryStatistic("tests", operator.add)
    step.setProperty("recalled", [data.value.decode(), results, tests], "recall")


def count_warnings(step):
    total = step.build.getSummaryStatistic("warnings", operator.add)
    earlier = [[one.results, getattr(one, "warnCount", None)] for one in step.build.executedSteps]
    step.setProperty("counted", [total, earlier], "count")


async def pause(step):
    """Waits on the master, so that a test can fail the worker between two commands."""
    site = os.path.dirname(step.master.basedir)
    os.mkdir(f"{site}/paused-{step.getProperty('buildnumber')}")
    while os.path.exists(f"{site}/hold-pause"):
        await task.deferLater(step.master.reactor, 0.1)


async def survey(step):
    found = await directories.survey(step.build, [f"build/{nth}" for nth in range(1, 18)])
    step.setProperty("surveyed", [len(found), len(found["build/1"]["names"])], "survey")


def add(c, site, port, names, version=1):
    """Adds these builders. A hook starts the one that its project names."""
    # On a loaded machine, the workers take longer than the grace to return.
    if os.path.exists(f"{site}/hold-reservations"):
        returns.WAIT_MIN_S = NEVER

    def gate(name, **more):
        command = ["sh", "-c", GATE, site, util.Property("buildername"), name]
        return steps.ShellCommand(name=name, command=command, **more)

    def make(name, **more):
        command = ["sh", "-c", MAKE, site, util.Property("buildername"), "two"]
        return steps.Compile(name=name, command=command, logEnviron=False, **more)

    def warn(**more):
        return steps.Compile(command="echo warn''ing: unused", logEnviron=False, **more)

    def checkout(**more):
        return steps.Git(repourl=f"{site}/repository", branch="main", alwaysUseLatest=True, **more)

    def shell(command, **more):
        return steps.ShellCommand(command=command, **more)

    def prop(value):
        return Do(lambda step: step.setProperty("p", value, "test"))

    def is_admitted(_builder, _worker, request):
        return not os.path.exists(f"{site}/hold-{request.sources[''].revision}")

    def prefer_c(_builder, free, _request):
        return max(free, key=_name, default=None)

    number = {"env": {"FILE": util.Interpolate("out-%(prop:buildnumber)s")}}
    database = util.MasterLock("database").access("counting")
    one, two = gate("one"), gate("two")
    factories = {
        "rich": [
            checkout(),
            shell(util.Interpolate("echo %(secret:word)s >word"), hideStepIf=True),
            shell("false", doStepIf=False),
            Do(remember),
            two,
            gate("three", **number),
            shell("cat word file && test $FLAVOUR = sweet"),
            Do(recall),
        ],
        "strict": [checkout(mode="full"), one, make("two", maxWarnCount=0), gate("publish")],
        "marked": [one, make("marked")],
        "failed": [one, shell("false"), two],
        "warned": [one, warn(), two, warn(), Do(count_warnings)],
        "orange": [one, warn(warnOnWarnings=True), two],
        "red": [one, warn(flunkOnWarnings=True), two],
        "waiting": [gate("two"), shell("true", locks=[database])],
        "added": [one, Do(lambda step: step.build.addStepsAfterLastStep([shell("true")])), two],
        "changed": [one, two, shell(util.renderer(lambda _: f"echo {version}"))],
        "curious": [one, two, shell(util.renderer(lambda _: f"echo {len(c['workers'])}"))],
        "secret": [one, steps.SetProperty(property="p", value=util.Secret("word")), two],
        "huge": [one, Do(lambda step: step.setStatistic("s", "x" * 1_000_000)), two],
        "tuple": [one, prop((1, 2)), two],
        "memory": [one, Do(lambda step: setattr(step.build, "found", [])), two],
        "stamps": [one, Do(lambda step: setattr(step.build.sources[0], "branch", "b")), two],
        "number": [gate("one", **number), gate("two", **number)],
        "outside": [gate("one", workdir="../common"), two],
        "pause": [one, Do(pause), two],
        "wide": [shell("mkdir $(seq 17) && cd 1 && touch $(seq 201)"), Do(survey)],
        "tidy": [one, two, shell("true", alwaysRun=True)],
    }
    settings = {
        # The site would choose another worker for each retry.
        "rich": {
            "workernames": ["worker-a", "worker-b"],
            "nextWorker": lambda _, free, __: (min if version == 1 else max)(free, key=_name),
            "locks": [util.MasterLock("rich").access("exclusive")],
        },
        "gone": {"workernames": ["worker-c"] if version == 1 else ["worker-a", "worker-c"]},
        "used": {"canStartBuild": is_admitted},
        "outside": {"canStartBuild": is_admitted},
        "locked": {"canStartBuild": is_admitted, "locks": [database]},
        "key": {"locks": [database]},
        "overtaken": {"locks": [database]},
        "waiting": {"workernames": ["worker-b"]},
        "flashed": {"workernames": ["worker-d"], "canStartBuild": is_admitted},
        "reflash": {"workernames": ["worker-e"]},
        "away": {"workernames": ["worker-c", "worker-b"], "nextWorker": prefer_c},
        "queue": {"nextBuild": lambda _, requests: requests[-1]},
        "property": {"properties": {"flags": version}},
        "local": {"workernames": ["local"]},
        "latent": {"workernames": ["latent"]},
    }
    c["secretsProviders"] = [secrets.SecretInAFile(dirname=f"{site}/secrets")]
    c["workers"] = [worker.Worker(f"worker-{letter}", "secret") for letter in "abc"]
    board = [util.MasterLock("board").access("exclusive")]
    c["workers"] += [worker.Worker(f"worker-{letter}", "secret", locks=board) for letter in "de"]
    if "latent" in names:
        latent = Latent("latent", "secret", properties={"port": port})
        c["workers"] += [worker.LocalWorker("local"), latent]
    for name in names:
        factory = util.BuildFactory(factories.get(name, [one, two]))
        factory.buildClass = OwnBuild if name == "rich" else Build
        more = {"workernames": ["worker-a"], **settings.get(name, {})}
        c["builders"].append(util.BuilderConfig(name, factory=factory, **more))
        wanted = {"change_filter": util.ChangeFilter(project=name), "builderNames": [name]}
        c["schedulers"].append(schedulers.AnyBranchScheduler(name, **wanted))


def _name(offered):
    return offered.worker.name


def prepare(farm, names, **more):
    """Configures these builders on all masters, and lets them resume."""
    (farm.path / "secrets").mkdir()
    (farm.path / "secrets/word").touch(0o600)
    (farm.path / "secrets/word").write_text(SECRET)
    farm.plugin.update(resume=names, repeatable=["marked"], **more)
    for host in farm.hosts:
        host.write_config(resuming={"names": names})


def ran(farm, builder):
    """The gates that the builder's builds have entered."""
    path = farm.path / f"ran-{builder}"
    return path.read_text().split() if path.exists() else []


def steps_of(farm, buildid):
    """Name, summary and links of each step."""
    query = "SELECT name, state_string, urls_json FROM steps WHERE buildid = :id ORDER BY number"
    return {name: (text, json.loads(urls)) for name, text, urls in farm.sql(query, id=buildid)}


def notice(farm, buildid):
    return steps_of(farm, buildid)["holdfast_resume"][0]


def properties(farm, buildid):
    """The properties of a build, apart from those that identify it."""
    query = "SELECT name, value, source FROM build_properties WHERE buildid = :id"
    found = {name: (json.loads(text), by) for name, text, by in farm.sql(query, id=buildid)}
    assert [found.pop("buildnumber")[0]] == farm.column(
        "SELECT number FROM builds WHERE id = :id", id=buildid
    )
    del found["revision"]
    return found
