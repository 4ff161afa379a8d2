"""The ``master.cfg`` of a site with one database. It runs inside the masters."""

from __future__ import annotations

import json
import os
import random
import signal

from buildbot.mq.connector import MQConnector
from buildbot.plugins import changes, reporters, schedulers, steps, util, worker
from buildbot.reporters.base import ReporterBase
from buildbot.schedulers.basic import AnyBranchScheduler
from buildbot.util.service import BuildbotService
from twisted.internet import defer

from tests.support.buildbot import cut
from tests.support.buildbot.probe import Probe
from tests.support.buildbot.stamped import StampedGitPoller

# Simulates a broker's queue, which works without the plug-in. It does not connect masters.
MQConnector.classes["other"] = MQConnector.classes["simple"]

HELD = 'echo begin; while [ -e "$0" ]; do sleep 0.1; done; echo end'
# The kernel releases a slot's lock however the command ends. If no slot is free, three builds are
# inside.
LOCKED = """
exec 3>>"$0/place-1" 4>>"$0/place-2"
if flock -n 3; then place=1; elif flock -n 4; then place=2; else place=null; fi
echo "[\\"$1\\", $place]" >>"$0/entered"
sleep "$(cat "$0/seconds")"
while [ -e "$0/hold-$1" ]; do : >"$0/held-$1"; sleep 0.1; done
"""


def append(master, name, entry):
    """Adds a line to a file of the site, in one write."""
    line = json.dumps([os.path.basename(master.basedir), *entry]) + "\n"
    with open(os.path.join(master.basedir, "..", name), "ab", buffering=0) as file:
        file.write(line.encode())


def die_if_asked(master, place):
    """Kills the process if the site has a file of this name. Only one master finds the file."""
    try:
        os.remove(os.path.join(master.basedir, "..", f"die-{place}"))
    except FileNotFoundError:
        return
    os.kill(os.getpid(), signal.SIGKILL)


class Told(ReporterBase):
    """Records the events that it receives."""

    name = "told"

    class Generator(reporters.BuildStartEndStatusGenerator):
        """Passes each event on."""

        wanted_event_keys = (
            ("builds", None, "new"),
            ("builds", None, "finished"),
            ("buildsets", None, "complete"),
            ("buildrequests", None, "new"),
        )

        def generate(self, _master, _reporter, key, message):
            return defer.succeed([*key, message["results"], type(message["complete_at"]).__name__])

    def checkConfig(self):  # noqa: N802
        super().checkConfig([self.Generator()])

    def reconfigService(self):  # noqa: N802
        return super().reconfigService([self.Generator()])

    def sendMessage(self, reports):  # noqa: N802
        die_if_asked(self.master, f"reporting-{reports[0][2]}")
        append(self.master, "told", reports[0])


class Bot(BuildbotService):
    """Records when it starts and stops."""

    name = "bot"

    def startService(self):  # noqa: N802
        append(self.master, "bot", ["start"])
        return super().startService()

    def stopService(self):  # noqa: N802
        append(self.master, "bot", ["stop"])
        return super().stopService()


class Twice(AnyBranchScheduler):
    """A custom scheduler: two buildsets for each change, and a counter in its state."""

    @defer.inlineCallbacks
    def gotChange(self, change, important):  # noqa: N802, ARG002
        if change.revision == "poison":
            raise ValueError("a bug of the site")
        yield self.setState("count", (yield self.getState("count", 0)) + 1)
        yield self.addBuildsetForChanges(reason="first", changeids=[change.number])
        die_if_asked(self.master, "between-buildsets")
        yield self.addBuildsetForChanges(reason="second", changeids=[change.number])


def make_lossy(master, share=0.2):
    """Drops a fraction of all messages, including local ones, and duplicates another fraction."""
    chance, deliver = random.Random(master.masterid), master.mq.impl.deliver

    def lossy(key, message):
        drawn = chance.random()
        for _ in range(0 if drawn < share else 2 if drawn > 1 - share else 1):
            deliver(key, message)

    master.mq.impl.deliver = lossy
    master.mq.impl.bus._deliver = lossy


def configuration(basedir, *, url, ports, workers, plugin, mq="holdfast", **options):
    """The dictionary of ``master.cfg``."""
    site = os.path.dirname(basedir)
    c = {
        "db": {"db_url": url},
        "multiMaster": True,
        "mq": {"type": mq},
        "services": [Probe()],
        "buildbotNetUsageData": None,
        "collapseRequests": False,
        "buildbotURL": f"http://127.0.0.1:{ports[1]}/",
        "www": {
            "port": f"tcp:{ports[1]}:interface=127.0.0.1",
            "change_hook_dialects": {"base": True, "poller": True},
        },
        "schedulers": [schedulers.ForceScheduler(name="force", builderNames=["main", "parent"])],
    }
    if plugin is not None:
        c["services"] += [util.Holdfast(database="shared", **plugin), util.HoldfastOne(Bot())]
    if options.get("has_reporter", True):
        c["services"].append(Told())
    if options.get("is_engine", True):
        _add_engine(c, site, ports[0], workers)
        c["schedulers"] += eval(options.get("more", "[]"))
    if options.get("has_typical"):
        # Ten steps, and 30,000 lines of log.
        factory = util.BuildFactory([steps.ShellCommand(command=["seq", "3000"])] * 10)
        c["builders"].append(util.BuilderConfig("typical", workernames=workers, factory=factory))
        wanted = util.ChangeFilter(project="typical")
        c["schedulers"].append(
            AnyBranchScheduler("typical", change_filter=wanted, builderNames=["typical"])
        )
    if options.get("smtp"):
        _add_missing(c, workers, options["smtp"])
    if options.get("pushes_to"):
        c["services"].append(reporters.HttpStatusPush(options["pushes_to"]))
    if options.get("resuming"):
        # Imported late, because masters with the plug-in of a release use this file too.
        from tests.system.buildbot.shared import resuming

        resuming.add(c, site, ports[0], **options["resuming"])
    if options.get("irc"):
        bot = reporters.IRC("127.0.0.1", channels=["#ci"], lostDelay=1, **options["irc"])
        c["services"].append(util.HoldfastOne(bot))
    if options.get("has_lock"):
        _add_locked(c, site, workers)
    if options.get("blocked_by"):
        _add_blocked(c, site, workers, getattr(util, options["blocked_by"])("gate"))
    if options.get("can_be_cut"):
        cut.install(basedir, plugin["endpoints"])
    if options.get("repository"):
        settings = {"branches": ["main"], "pollInterval": options.get("poll_interval", 1)}
        c["change_source"] = [
            StampedGitPoller(options["repository"], name="git", pollAtLaunch=True, **settings)
        ]
    if options.get("gerrit"):
        # Its stream comes from the site's mock ssh program.
        os.environ["PATH"] = f"{site}:{os.environ['PATH']}"
        log = {"http_url": options["gerrit"], "http_poll_interval": 1}
        c["change_source"].append(changes.GerritChangeSource("here", "me", name="gerrit", **log))
    return c


def _add_missing(c, workers, smtp_port):
    """Lists the workers, also on a web master, and mails when one is missing."""
    settings = {"notify_on_missing": "admin@example.org", "missing_timeout": 2}
    c["workers"] = [worker.Worker(name, "secret", **settings) for name in workers]
    c.setdefault("protocols", {"pb": {"port": "tcp:0:interface=127.0.0.1"}})
    relay = {"relayhost": "127.0.0.1", "smtpPort": smtp_port}
    generators = [reporters.WorkerMissingGenerator()]
    c["services"].append(reporters.MailNotifier("ci@example.org", generators=generators, **relay))


def _add_locked(c, site, workers):
    """Builders that share one lock for two builds. Each has a scheduler for its own project."""
    access = util.HoldfastLock("two", maxCount=2).access("counting")
    command = ["sh", "-c", LOCKED, site, util.Property("workername")]
    factory = util.BuildFactory([steps.ShellCommand(command=command)])
    for name in ("locked-0", "locked-1", "locked-2"):
        builder = util.BuilderConfig(name, workernames=workers, factory=factory, locks=[access])
        c["builders"].append(builder)
        wanted = util.ChangeFilter(project=name)
        c["schedulers"].append(AnyBranchScheduler(name, change_filter=wanted, builderNames=[name]))


def _add_blocked(c, site, workers, lock):
    """Two builders with one lock. While ``gate`` is held, the requests of ``blocked`` wait."""
    for name in ("gate", "blocked"):
        step = steps.ShellCommand(command=["sh", "-c", HELD, f"{site}/hold-{name}"])
        settings = {"factory": util.BuildFactory([step]), "locks": [lock.access("counting")]}
        c["builders"].append(util.BuilderConfig(name, workernames=workers, **settings))
        wanted = util.ChangeFilter(project=name)
        c["schedulers"].append(AnyBranchScheduler(name, change_filter=wanted, builderNames=[name]))


def _add_engine(c, site, port, workers):
    def builder(name, step):
        return util.BuilderConfig(name=name, workernames=workers, factory=util.BuildFactory([step]))

    def held(name):
        return builder(name, steps.ShellCommand(command=["sh", "-c", HELD, f"{site}/hold-{name}"]))

    def of(project, builder_name, kind=AnyBranchScheduler, **more):
        wanted = util.ChangeFilter(project=project)
        return kind(
            name=project or "all", change_filter=wanted, builderNames=[builder_name], **more
        )

    c["protocols"] = {"pb": {"port": f"tcp:{port}:interface=127.0.0.1"}}
    c["workers"] = [worker.Worker(name, "secret") for name in workers]
    c["builders"] = [
        held("main"),
        held("child"),
        builder("parent", steps.Trigger(schedulerNames=["trigger"], waitForFinish=True)),
        builder("quick", steps.SetProperty(property="done", value=True)),
    ]
    chain = of("chain", "parent")
    c["schedulers"] += [
        of("", "main"),
        of("quick", "quick"),
        of("stable", "quick", treeStableTimer=1),
        of("twice", "quick", Twice),
        chain,
        schedulers.Dependent(name="after", upstream=chain, builderNames=["quick"]),
        schedulers.Triggerable(name="trigger", builderNames=["child"]),
    ]
