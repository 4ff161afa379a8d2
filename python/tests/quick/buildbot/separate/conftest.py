"""A master with its own database, and the cluster in which it claims change sources."""

from __future__ import annotations

import contextlib

import pytest

from holdfast.buildbot.separate.layout import Separate

from .surroundings import Log, Sqlite
from .world import World


@pytest.fixture(scope="session")
def _sqlite():
    with contextlib.closing(Sqlite()) as made:
        yield made


@pytest.fixture(scope="session")
def _basedir(tmp_path_factory):
    return tmp_path_factory.mktemp("master")


@pytest.fixture
def world(request, cluster, client, _sqlite, _basedir, monkeypatch):
    """The test fails if its master cannot stop, or logs a traceback that the test does not take."""
    request.getfixturevalue("slow_nodes")
    with contextlib.closing(Log()) as log:
        made = World(cluster, client, _sqlite.emptied(), _basedir, log, monkeypatch)
        yield made
        made.close()
        assert not log.failures, log.failures[0].getTraceback()


@pytest.fixture
def role(monkeypatch):
    """Change sources move only with the role of the active master, as with ``standby=True``."""
    monkeypatch.setattr(Separate, "has_role", True)
