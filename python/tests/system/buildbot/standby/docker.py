"""A mock of Docker: a container is a real worker's process, and a file with its name and pid."""

from __future__ import annotations

import contextlib
import os
import signal
import subprocess
import sys
from pathlib import Path

WORKERS = """
import os, sys
from buildbot_worker.bot import Worker
from twisted.internet import reactor
port, site, *names = sys.argv[1:]
for name in names:
    os.makedirs(f"{site}/{name}", exist_ok=True)
    worker = Worker("127.0.0.1", int(port), name, "secret", f"{site}/{name}", 600,
                    allow_shutdown=None, protocol="pb", maxdelay=300)
    reactor.callWhenRunning(worker.startService)
reactor.run()
"""
"""A program that runs workers with the settings of ``buildbot-worker create-worker``."""


class Docker:
    """Has the methods of ``docker.APIClient`` that Buildbot calls."""

    def __init__(self, site):
        self._site = Path(site)

    def names(self):
        return sorted(one.name for one in self._site.glob("buildbot-*"))

    def containers(self, **_):
        return [{"Id": one, "Names": [f"/{one}"], "State": "running"} for one in self.names()]

    def images(self):
        return [{"RepoTags": ["worker:latest"]}]

    def create_container(self, *_, name, environment, **__):
        if self.names():
            (self._site / "twice").write_text("two containers")
        return {"Id": name, **environment}

    def start(self, container):
        login = [container["BUILDMASTER_PORT"], self._site, container["WORKERNAME"]]
        process = subprocess.Popen([sys.executable, "-c", WORKERS, *login])
        (self._site / container["Id"]).write_text(str(process.pid))

    def remove_container(self, name, **_):
        with contextlib.suppress(ProcessLookupError):
            os.kill(int((self._site / name).read_text()), signal.SIGKILL)
        (self._site / name).unlink()

    def remove_all(self):
        for name in self.names():
            self.remove_container(name)

    def close(self, *_, **__):
        pass

    stop = wait = create_host_config = close
