"""A site with the settings that a proxy or a second directory would break. It knows no Holdfast.

This runs inside the masters.
"""

from __future__ import annotations

import json
import os
import subprocess
import sys
from pathlib import Path

from buildbot.plugins import steps, util
from buildbot.process.buildstep import BuildStep
from buildbot.worker import docker

from tests.system.buildbot.standby.docker import Docker

WORKER = """
import sys
from buildbot_worker.bot import Worker
from twisted.internet import reactor
name, protocol, connection, directory = sys.argv[1:]
worker = Worker(None, None, name, "secret", directory, 600, protocol=protocol,
                connection_string=connection)
reactor.callWhenRunning(worker.startService)
reactor.run()
"""


def worker_command(place, name, host, port, protocol="pb"):
    """A worker of ``pb`` uses TLS."""
    (place / name).mkdir(exist_ok=True)
    connection = f"{'ssl' if protocol == 'pb' else 'tcp'}:host={_escaped(host)}:port={port}"
    return [sys.executable, "-c", WORKER, name, protocol, connection, str(place / name)]


def extend(site, builder, until, *, host, pb, web):
    """Adds to the ``master.cfg`` of a rig. The workers' port is on ``host``."""
    place = Path.cwd().parent
    docker.docker_py_version = docker.parse_version("7.0")

    class Containers(Docker):
        def start(self, container):
            (place / "container.json").write_text(json.dumps(container))
            login = (container["WORKERNAME"], host, container["BUILDMASTER_PORT"])
            process = subprocess.Popen(worker_command(place, *login), cwd=place)
            (place / container["Id"]).write_text(str(process.pid))

    class Container(docker.DockerLatentWorker):
        def _getDockerClient(self, _arguments):  # noqa: N802
            return Containers(place)

    site["title"] = Path("title").read_text() if os.path.exists("title") else "first"
    site["protocols"]["pb"]["port"] = f"ssl:{pb}:interface={_escaped(host)}:privateKey=key.pem"
    site["www"]["port"] = f"tcp:{web}:interface=127.0.0.1"
    site["www"]["auth"] = util.UserPasswordAuth({"alice": "secret"})
    site["workers"].append(Container("box", "secret", "unix:///mock", "worker", masterFQDN="ci"))

    write = steps.ShellCommand(command=util.Interpolate("printf '%(prop:revision)s' >made"))
    deploy = [write, steps.FileUpload("made", "title"), _Reconfigure()]
    builder("deploy", "w", *deploy)
    builder("slow-deploy", "w2", until("go"), *deploy)
    builder("fetch", "box", steps.FileDownload("title", "fetched"))


class _Reconfigure(BuildStep):
    async def run(self):
        await self.master.reconfig()
        return util.SUCCESS


def _escaped(host):
    return host.replace(":", r"\:")
