"""The wheels that are tested."""

from __future__ import annotations

import pathlib

import pytest

from tests.system.wheel.build import build


@pytest.fixture(scope="session")
def wheels() -> pathlib.Path:
    """The directory of the wheels."""
    return build()
