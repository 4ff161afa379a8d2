"""Runs the shipped ``haproxy.cfg`` in front of a farm."""

from __future__ import annotations

import os
import re
import shutil
import socket
import subprocess

import pytest

from tests.support.checkout import ROOT
from tests.support.cluster import wait_until
from tests.support.ports import reserved

SHIPPED = (ROOT / "docs/deploy/haproxy.cfg").read_text()


def without_standby():
    """The shipped file, changed as the manual says for several active masters."""
    page = (ROOT / "docs/buildbot/shared-database.md").read_text()
    workers = re.search(r"listen workers\n.*?(?=```)", page, re.DOTALL)[0]
    return re.sub(r"listen workers\n.*(?=frontend www)", workers, SHIPPED, flags=re.DOTALL)


class HAProxy:
    """The proxy of the masters ``a`` and ``b``. Its ``ports`` are for workers and for the web."""

    def __init__(self, farm):
        self.farm = farm
        *self.ports, self._verdict = farm.owned.enter_context(reserved([0, 1, 2]))
        self._log = farm.path / "haproxy.log"

    def start(self, text=SHIPPED, workers_at="127.0.0.1"):
        program = shutil.which("haproxy", path=f"{os.environ['PATH']}:/usr/sbin")
        if program is None:
            pytest.skip("HAProxy is not installed; Debian has the package haproxy")
        config = self.farm.path / "haproxy.cfg"
        config.write_text(self._localized(text, workers_at))
        with self._log.open("a") as log:
            self.spawn([program, "-db", "-f", config], stdout=log, stderr=log)
        wait_until(self._is_listening, self._log.read_text)

    def spawn(self, command, **options):
        """Starts a process that ends with the farm."""
        process = subprocess.Popen(command, stdin=subprocess.DEVNULL, **options)
        self.farm.owned.callback(process.wait)
        self.farm.owned.callback(process.kill)
        return process

    def is_up(self, backend, host):
        said = re.findall(rf"Server {backend}/{host.name} is (UP|DOWN)", self._log.read_text())
        return said[-1:] != ["DOWN"]

    def _localized(self, text, workers_at):
        """The file with other addresses, and without the system's user and log."""
        text = text.replace("9988", str(self._verdict))
        replacements = {
            "    user haproxy\n    group haproxy\n": "",
            "log /dev/log": "log stdout",
            "bind :9989": f"bind {workers_at}:{self.ports[0]}",
            "bind :8010": f"bind 127.0.0.1:{self.ports[1]}",
        }
        for host in self.farm.hosts[:2]:
            for shipped, port in zip((9989, 8010), host.ports):
                replacements[f"master-{host.name}.example.org:{shipped}"] = f"127.0.0.1:{port}"
        for old, new in replacements.items():
            assert old in text
            text = text.replace(old, new)
        assert "example.org" not in text
        return text

    def _is_listening(self):
        with socket.socket() as probe:
            return probe.connect_ex(("127.0.0.1", self.ports[1])) == 0
