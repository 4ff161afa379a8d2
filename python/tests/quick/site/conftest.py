"""Stand-in machines."""

from __future__ import annotations

import pytest

from .machine import Machine


@pytest.fixture
def new(tmp_path, monkeypatch):
    return Machine(tmp_path.resolve(), monkeypatch)


@pytest.fixture
def machine(new, capsys):
    """It belongs to a site, and has a standby."""
    new.found()
    new.acts.clear()
    capsys.readouterr()
    return new
