"""A site for each test, on a copy of one empty database."""

from __future__ import annotations

import contextlib

import pytest

from holdfast.buildbot.shared.retries import workers

from ..edges import Log
from .builds import Builds, Command
from .masters import Site


@pytest.fixture
def site(tmp_path_factory, monkeypatch):
    directory = tmp_path_factory.getbasetemp()
    with Log().recording() as log, contextlib.closing(Site(directory, log, monkeypatch)) as made:
        yield made


@pytest.fixture
def builds(site: Site, monkeypatch: pytest.MonkeyPatch) -> Builds:
    monkeypatch.setattr(workers, "RemoteCommand", Command)
    return Builds(site)
