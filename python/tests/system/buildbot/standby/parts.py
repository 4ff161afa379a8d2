"""The ``master.cfg`` of a site that was written for one master. It runs inside the masters."""

from __future__ import annotations

import os
import time

from buildbot.plugins import reporters, schedulers, steps, util, worker
from buildbot.util.service import BuildbotService
from buildbot.worker import docker

from tests.support.buildbot.probe import Probe
from tests.system.buildbot.shared.parts import Told

from .docker import Docker

# The kernel frees the file however the command ends. If it is taken, two commands are inside.
ALONE = """
exec 3>>"$0/inside-$1"
flock -n 3 || echo "$1" >>"$0/twice"
: >"$0/began-$2"
while [ -e "$0/hold-$2" ]; do sleep 0.1 3>&-; done
"""


class Container(docker.DockerLatentWorker):
    def _getDockerClient(self, _arguments):  # noqa: N802
        return Docker(os.path.dirname(self.master.basedir))


class Own(BuildbotService):
    """A service of the site. Its reconfiguration can block the reactor."""

    name = "own"

    def reconfigService(self, blocks_s):  # noqa: N802
        time.sleep(blocks_s)


@util.renderer
def from_the_service(properties):
    return properties.master.service_manager.namedServices["own"].master.name


def configuration(basedir, *, url, ports, plugin, front=0, blocks_s=0, **options):
    """The dictionary of ``master.cfg``. Each builder has a scheduler for its own project."""
    site = os.path.dirname(basedir)
    docker.docker_py_version = docker.parse_version("7.0")
    missing = {"notify_on_missing": "admin@example.org", "missing_timeout": 30}
    c = {
        "db": {"db_url": url},
        "buildbotNetUsageData": None,
        "collapseRequests": False,
        "protocols": {"pb": {"port": f"tcp:{ports[0]}:interface=127.0.0.1"}},
        "www": {
            "port": f"tcp:{ports[1]}:interface=127.0.0.1",
            "change_hook_dialects": {"base": True},
        },
        "workers": [
            *(worker.Worker(name, "secret", **missing) for name in ("one", "two")),
            worker.Worker("absent", "secret", **{**missing, "missing_timeout": 1}),
            worker.LocalWorker("local"),
            Container("box", "secret", "unix:///mock", "worker", masterFQDN=f"127.0.0.1:{front}"),
        ],
        "builders": [one for one in _builders(site) if one.name != options.get("without")],
        "services": [Probe(), Told(), Own(blocks_s), util.FailingBuildsetCanceller("cancel", [])],
    }
    c["schedulers"] = [scheduler(one.name) for one in _builders(site)]
    c["schedulers"] += [
        schedulers.Triggerable(name="children", builderNames=["rival", "beside"]),
        schedulers.Triggerable(name="latent", builderNames=["boxed"]),
    ]
    if "tls" in options:
        c["protocols"]["pb"]["port"] = f"ssl:{ports[0]}:interface=127.0.0.1:{options['tls']}"
    if "tls_ports" in options:
        # Imported late, because masters with the plug-in of a release use this file too.
        from holdfast.buildbot.gates.tls_ports import TlsPorts

        c["services"].append(TlsPorts(**options["tls_ports"]))
    if "mocks" in options:
        _add_people(c, **options["mocks"])
    if "many" in options:
        _add_many(c, site, *options["many"])
    if "busy" in options:
        _make_busy(c, options["busy"])
    if plugin is not None:
        c["multiMaster"] = True
        c["mq"] = {"type": "holdfast"}
        settings = {"standby": True, "everywhere": ["Probe"], **plugin}
        c["services"].append(util.Holdfast(database="shared", **settings))
    return c


def scheduler(name, builders=None):
    wanted = util.ChangeFilter(project=name)
    return schedulers.AnyBranchScheduler(
        name, change_filter=wanted, builderNames=builders or [name]
    )


def builder(name, workers, *its_steps, **settings):
    factory = util.BuildFactory(its_steps)
    return util.BuilderConfig(name, workernames=workers.split(), factory=factory, **settings)


def alone(site, place, **settings):
    """A command that runs while the site holds its revision."""
    command = ["sh", "-c", ALONE, site, place, util.Property("revision")]
    return steps.ShellCommand(command=command, **settings)


def _builders(site):
    lock = [util.MasterLock("db").access("exclusive")]
    done = steps.SetProperty(property="master", value=from_the_service)
    trigger = steps.Trigger(schedulerNames=["children", "latent"], waitForFinish=True)
    return [
        builder("quick", "two", done),
        builder("locked", "one", alone(site, "db"), done, locks=lock),
        builder("rival", "two", alone(site, "db", locks=lock)),
        builder("beside", "one", alone(site, "beside")),
        builder("parent", "one", alone(site, "parent"), trigger, alone(site, "db", locks=lock)),
        builder("late", "one", alone(site, "late"), alone(site, "db", locks=lock)),
        builder("local", "local", alone(site, "local")),
        builder("local-locked", "local", alone(site, "db"), locks=lock),
        builder("boxed", "box", alone(site, "volume")),
    ]


def _add_people(c, irc, smtp, try_port):
    relay = {"relayhost": "127.0.0.1", "smtpPort": smtp}
    generators = [reporters.WorkerMissingGenerator()]
    c["services"].append(reporters.MailNotifier("ci@example.org", generators=generators, **relay))
    c["services"].append(reporters.IRC("127.0.0.1", "bot", ["#ci"], port=irc))
    port = f"tcp:{try_port}:interface=127.0.0.1"
    c["schedulers"].append(schedulers.Try_Userpass("try", ["quick"], port, [("me", "secret")]))


def _make_busy(c, workers):
    """Leaves one builder with short builds, and no services."""
    commands = [steps.ShellCommand(command=one.split()) for one in ("seq 2000", "sleep 0.5")]
    c["workers"] = [worker.Worker(name, "secret") for name in workers]
    c["builders"] = [builder("busy", " ".join(workers), *commands)]
    c["schedulers"], c["services"] = [scheduler("busy")], [Probe()]


def _add_many(c, site, builders, workers):
    """Gives each builder five workers. The project ``many`` builds on five builders."""
    c["workers"] += [worker.Worker(f"w{nth}", "secret") for nth in range(workers)]
    for nth in range(builders):
        its = " ".join(f"w{(5 * nth + more) % workers}" for more in range(5))
        c["builders"].append(builder(f"b{nth}", its, alone(site, f"b{nth}")))
    c["schedulers"].append(scheduler("many", [f"b{nth}" for nth in range(5)]))
