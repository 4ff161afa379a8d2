"""A master with its own database, and the cluster in which it claims change sources."""

from __future__ import annotations

import pytest

from holdfast.buildbot.separate.layout import Separate

from ..edges import Log
from .world import World


@pytest.fixture(scope="session")
def _basedir(tmp_path_factory):
    return tmp_path_factory.mktemp("master")


@pytest.fixture
def world(request, cluster, client, _basedir, monkeypatch):
    """The test fails if its master cannot stop, or logs a traceback that the test does not take."""
    request.getfixturevalue("slow_nodes")
    with Log().recording() as log:
        made = World(cluster, client, _basedir, log, monkeypatch)
        yield made
        made.close()


@pytest.fixture
def role(monkeypatch):
    """Change sources move only with the role of the active master, as with ``standby=True``."""
    monkeypatch.setattr(Separate, "has_role", True)


@pytest.fixture
def a(world):
    return world.another("a")


@pytest.fixture
def b(world):
    return world.another("b")
