"""A site for each test, on a copy of one empty database."""

from __future__ import annotations

import contextlib
import gc

import pytest

from holdfast.buildbot.shared.retries import workers

from .builds import Builds, Command
from .masters import Database, Site


@pytest.fixture(scope="package")
def _database():
    with contextlib.closing(Database()) as made:
        yield made


@pytest.fixture
def site(_database, tmp_path_factory, monkeypatch):
    """Fails if a master has logged an error that the test has not taken."""
    directory = tmp_path_factory.getbasetemp()
    # The garbage of other tests may log errors when it is collected.
    gc.disable()
    try:
        with contextlib.closing(Site(_database, directory, monkeypatch)) as made:
            yield made
            assert not made.failures, made.failures[0].getTraceback()
    finally:
        gc.enable()


@pytest.fixture
def builds(site: Site, monkeypatch: pytest.MonkeyPatch) -> Builds:
    monkeypatch.setattr(workers, "RemoteCommand", Command)
    return Builds(site)
