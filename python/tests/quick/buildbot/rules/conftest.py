"""Stand-ins for the masters of one database."""

from __future__ import annotations

import contextlib

import pytest

from .masters import World


@pytest.fixture
def world(tmp_path, monkeypatch):
    with contextlib.closing(World(tmp_path, monkeypatch)) as made:
        yield made
