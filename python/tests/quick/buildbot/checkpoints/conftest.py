"""A simulated site."""

from __future__ import annotations

import contextlib

import pytest

from ..connectors.databases import template  # noqa: F401 - fixture
from ..edges import Log
from .rig import Site


@pytest.fixture
def site(tmp_path):
    with (
        Log().recording() as log,
        pytest.MonkeyPatch.context() as monkeypatch,
        contextlib.closing(Site(tmp_path, log, monkeypatch)) as made,
    ):
        yield made
