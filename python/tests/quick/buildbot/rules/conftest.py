"""Stand-ins for a machine's processes, and for the masters of one database."""

from __future__ import annotations

import contextlib

import pytest

from .machine import Machine
from .masters import World


@pytest.fixture
def machine(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    with contextlib.closing(Machine(monkeypatch)) as made:
        yield made


@pytest.fixture
def world(tmp_path, monkeypatch):
    with contextlib.closing(World(tmp_path, monkeypatch)) as made:
        yield made
