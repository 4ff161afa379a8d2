"""Secured clusters, and their credentials."""

from __future__ import annotations

import contextlib
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.support.cluster import run_cluster
from tests.support.hidden import HiddenCluster
from tests.support.proxy import Proxy


class SecuredCluster(HiddenCluster):
    """A hidden cluster that is formed with ``--secure``, and joined by invitation."""

    @property
    def credential(self) -> Path:
        """The admin's credential file."""
        return self.data_dir(0) / "admin.credential"

    def form(self) -> None:
        """Starts the nodes. Their advertised addresses work meanwhile, for the join lines."""
        with contextlib.ExitStack() as stack:
            for address, port in zip(self.direct, self._ports[2::3]):
                stack.enter_context(Proxy(address, port=port))
            super().form()

    def add_client(self, name: str, *options: str) -> Path:
        """Creates a credential; returns its file."""
        file = self.directory / f"{name}.credential"
        self.run("clients", "add", name, *options, "--file", str(file))
        return file

    def _first_verb(self, node: int) -> list[str]:
        if node == 0:
            return ["serve", "--form", "--secure"]
        words = self.run("members", "invite").split()
        return ["join", next(word for word in words if word.startswith("hfj1_"))]


class SecuredNode(SecuredCluster):
    """A node that advertises its real address, so that the endpoints in its files work."""

    def _advertised(self, node: int) -> str:
        return self.direct[node]


@pytest.fixture(scope="module")
def _shared_secured_cluster() -> Iterator[HiddenCluster]:
    with run_cluster(kind=SecuredCluster) as cluster:
        yield cluster


@pytest.fixture
def secured() -> Iterator[HiddenCluster]:
    """A secured cluster of one node, for this test alone."""
    with run_cluster(1, kind=SecuredNode) as cluster:
        yield cluster
