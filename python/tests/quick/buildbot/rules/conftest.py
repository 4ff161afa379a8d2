"""Stand-ins for the masters of one database."""

from __future__ import annotations

import pytest

from .masters import World


@pytest.fixture
def world(tmp_path, monkeypatch):
    return World(tmp_path, monkeypatch)
