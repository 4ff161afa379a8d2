"""The configuration of the masters. Each step writes a line when it begins, and when it ends."""

# ruff: noqa: N802
from __future__ import annotations

import json
import time
from pathlib import Path

from buildbot.changes.filter import ChangeFilter
from buildbot.changes.gitpoller import GitPoller
from buildbot.config import BuilderConfig
from buildbot.process.factory import BuildFactory
from buildbot.process.properties import renderer
from buildbot.reporters.base import ReporterBase
from buildbot.reporters.generators.buildset import BuildSetCombinedStatusGenerator
from buildbot.reporters.message import MessageFormatterFunctionRaw
from buildbot.schedulers import basic, dependent, forcesched, timed, triggerable, trysched
from buildbot.steps.master import MasterShellCommand
from buildbot.steps.shell import ShellCommand
from buildbot.steps.trigger import Trigger
from buildbot.worker import Worker
from buildbot.www.hooks.base import BaseHookHandler
from twisted.internet import defer

from holdfast.buildbot import Holdfast
from tests.support.buildbot import cut
from tests.support.buildbot.probe import Probe

LONG = 86_400
"""A timer that only a test brings forward."""
SCRIPT = """echo "begin $2" >>"$0/steps"
while [ -e "$0/hold-$1" ]; do sleep 0.2; done
echo "end $2" >>"$0/steps"
case $2 in "lint red"*) exit 1 ;; esac"""


class Push(BaseHookHandler):
    def getChanges(self, request):
        return json.load(request.content), None


class Hanging(basic.AnyBranchScheduler):
    """Hangs in its lock, on a master that has the file ``hang``."""

    def gotChange(self, change, important):
        hangs = Path(self.master.basedir, "hang").exists()
        return defer.Deferred() if hangs else super().gotChange(change, important)


class Summary(ReporterBase):
    """Writes the results of each buildset's builds, from which Gerrit's summary takes its vote."""

    def sendMessage(self, reports):
        [report] = reports
        revision = report["buildset"]["sourcestamps"][0]["revision"]
        results = sorted((one["builder"]["name"], one["results"]) for one in report["builds"])
        with Path(self.master.basedir, "../reports").open("a") as file:
            file.write(json.dumps([revision, results]) + "\n")


def step(name, kind=ShellCommand, **options):
    @renderer
    def command(properties):
        build = properties.getBuild()
        stamps, home = build.getAllSourceStamps(), Path(build.master.basedir)
        work = "+".join(sorted(x.patch[1].decode() if x.patch else str(x.revision) for x in stamps))
        line = f"{name} {work} {home.name} {build.buildid} {build.requests[0].id}"
        return ["sh", "-c", SCRIPT, str(home.parent), name, line]

    return kind(name=name, command=command, logEnviron=False, **options)


def builders():
    steps = {one: [step(one)] for one in ("lint", "deploy", "job", "merge", "child", "tick")}
    steps["test"] = [step("test"), step("tidy", alwaysRun=True)]
    steps["parent"] = [Trigger(["later"]), Trigger(["awaited"], waitForFinish=True), step("parent")]
    steps["upload"] = [step("upload", MasterShellCommand)]
    return [
        BuilderConfig(
            name,
            workernames=["w"],
            factory=BuildFactory(its),
            collapseRequests=name == "merge",
            properties={"virtual_builder_name": "virtual"} if name == "child" else {},
        )
        for name, its in steps.items()
    ]


def schedulers(try_port):
    def on(branch, *names, kind=basic.SingleBranchScheduler, **options):
        only = ChangeFilter(branch=branch)
        return kind(name=branch, change_filter=only, builderNames=list(names), **options)

    release = on("release", "lint", "test")
    hour = (time.localtime().tm_hour + 12) % 24
    return [
        release,
        dependent.Dependent("deploy", release, ["deploy"]),
        *(on(name, name) for name in ("job", "merge", "parent", "upload")),
        on("main", "job"),
        on("hanging", "job", kind=Hanging),
        on("stable", "job", treeStableTimer=LONG, codebases=["app", "lib"]),
        on("nightly", "job", kind=timed.Nightly, hour=hour, onlyIfChanged=True),
        timed.Periodic("periodic", ["tick"], periodicBuildTimer=LONG),
        triggerable.Triggerable("later", ["job"]),
        triggerable.Triggerable("awaited", ["child"]),
        forcesched.ForceScheduler(name="force", builderNames=["job", "tick"]),
        trysched.Try_Userpass(
            name="try", builderNames=["job"], port=try_port, userpass=[("me", "secret")]
        ),
    ]


def configuration(basedir, ports, repository, plugin):
    pb, www = (f"tcp:{port}:interface=127.0.0.1" for port in ports)
    text = MessageFormatterFunctionRaw(lambda *_: {"body": "", "type": "plain", "subject": ""})
    services = [Probe(), Summary([BuildSetCombinedStatusGenerator(text)], name="summary")]
    if plugin is not None:
        cut.install(basedir, plugin["endpoints"])
        share = {"share": ["git"]} if hasattr(Holdfast, "share") and not plugin["standby"] else {}
        services.append(Holdfast(everywhere=["Probe"], **share, **plugin))
    poller = GitPoller(repository, name="git", branch="main", pollInterval=LONG, pollAtLaunch=True)
    return {
        "workers": [Worker("w", "secret")],
        "protocols": {"pb": {"port": pb}},
        "www": {
            "port": www,
            "change_hook_dialects": {"poller": True, "push": {"custom_class": Push}},
        },
        "builders": builders(),
        "schedulers": schedulers(pb),
        "change_source": [poller],
        "services": services,
        "buildbotNetUsageData": None,
    }
