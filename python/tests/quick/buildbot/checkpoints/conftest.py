"""An empty database of Buildbot, and a simulated site."""

from __future__ import annotations

import contextlib
import gc
import sqlite3

import pytest

from ..connectors.databases import template  # noqa: F401 - fixture
from .rig import Site


@pytest.fixture(scope="session")
def empty(template):  # noqa: F811
    with contextlib.closing(sqlite3.connect(":memory:")) as database:
        with contextlib.closing(sqlite3.connect(template)) as source:
            source.backup(database)
        database.executescript("create table alembic_version as select 'first' as version_num")
        yield database


@pytest.fixture
def site(tmp_path, empty):
    # Collecting a master runs the `finally` blocks of its coroutines, so do it between the tests.
    gc.disable()
    try:
        with (
            pytest.MonkeyPatch.context() as monkeypatch,
            contextlib.closing(Site(tmp_path, empty, monkeypatch)) as made,
        ):
            yield made
            print(made.log)
            assert not made.errors, made.errors[0]
    finally:
        gc.collect(0)
        gc.enable()
