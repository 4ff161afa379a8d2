"""A pair of masters that the tests of a file share, and a clock and a log for single parts."""

from __future__ import annotations

import pytest

from tests.support.buildbot.overflows import _no_overflow  # noqa: F401 - fixture
from tests.support.buildbot.pair import (  # noqa: F401 - fixtures
    _pair,
    claimant,
    pair,
    pair_cluster,
    pair_namespace,
    pair_source,
    repository,
    site,
)

from .edges import Log, Reactor, confine


@pytest.fixture
def log():
    with Log().recording() as made:
        yield made


@pytest.fixture
def clock(request, monkeypatch):
    """The test fails if it leaves an error in the log. Its patches of Buildbot end with it."""
    request.getfixturevalue("log")
    confine(monkeypatch, made := Reactor())
    return made
