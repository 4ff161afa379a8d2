"""A reader's setup for a guide: the installed package and an empty cluster."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.support.guide import Guide
from tests.support.local import Planned, planned_cluster
from tests.system.wheel.build import build
from tests.system.wheel.environment import LIBRARIES, Environment


@pytest.fixture(scope="session")
def installed(tmp_path_factory: pytest.TempPathFactory) -> dict[str, str]:
    """The wheel, installed in a separate environment."""
    environment = Environment(tmp_path_factory.mktemp("guides") / "environment", build())
    environment.install("--no-compile", PYTHONPATH=LIBRARIES)
    programs = environment.root / "bin"
    return {
        "binary": str(programs / "holdfast"),
        "python": str(programs / "python"),
        "libraries": LIBRARIES,
    }


@pytest.fixture
def cluster() -> Iterator[Planned]:
    """The ports and environment for a cluster that the page or the test starts."""
    with planned_cluster() as cluster:
        yield cluster


@pytest.fixture
def guide(tmp_path: Path, cluster: Planned, installed: dict[str, str]) -> Iterator[Guide]:
    """A page to work through, outside of this checkout."""
    with Guide(tmp_path, cluster.endpoints, cluster.environment, **installed) as guide:
        yield guide
