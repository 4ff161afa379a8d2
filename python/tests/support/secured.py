"""Secured clusters, and their credentials."""

from __future__ import annotations

import contextlib
import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.support.checkout import binary
from tests.support.hidden import HiddenCluster, run_hidden_cluster
from tests.support.proxy import Proxy
from tests.support.scale import HANG


class SecuredCluster(HiddenCluster):
    """A hidden cluster that is formed with ``--secure``, and joined by invitation."""

    @property
    def credential(self) -> Path:
        """The file of the admin."""
        return self.directory / "n0/admin.credential"

    def start(self) -> None:
        """Starts the nodes. Meanwhile their advertised addresses work: join lines contain them."""
        with contextlib.ExitStack() as stack:
            for address, port in zip(self.direct, self._ports[2::3]):
                stack.enter_context(Proxy(address, port=port))
            super().start()

    def add_client(self, name: str, *options: str) -> Path:
        """Creates a credential; returns its file."""
        file = self.directory / f"{name}.credential"
        self.run("clients", "add", name, *options, "--file", str(file))
        return file

    def run(self, *arguments: str) -> str:
        """The output of a command of the admin, which must succeed."""
        access = ["--credential", str(self.credential), "--endpoints", ",".join(self.direct)]
        access += ["--timeout", f"{HANG:.0f}s"]
        command = [binary(), *arguments, *access]
        done = subprocess.run(command, capture_output=True, text=True, timeout=HANG, check=False)
        assert done.returncode == 0, f"{arguments}: {done.stdout}{done.stderr}"
        return done.stdout

    def _verb(self, node: int) -> list[str]:
        if node in self._processes:
            return ["serve"]
        if node == 0:
            return ["serve", "--form", "--secure"]
        words = self.run("members", "invite").split()
        return ["join", next(word for word in words if word.startswith("hfj1_"))]


class SecuredNode(SecuredCluster):
    """One that advertises its real address, so that the endpoints in its files work."""

    def _advertised(self, node: int) -> str:
        return self.direct[node]


@pytest.fixture(scope="module")
def _shared_secured_cluster() -> Iterator[HiddenCluster]:
    with run_hidden_cluster(3, SecuredCluster) as cluster:
        yield cluster


@pytest.fixture
def secured() -> Iterator[HiddenCluster]:
    """A secured cluster of one node, for this test alone."""
    with run_hidden_cluster(1, SecuredNode) as cluster:
        yield cluster
