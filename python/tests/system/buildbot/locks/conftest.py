"""A master that the lock tests of a file share."""

from __future__ import annotations

import pytest

from .lock_bench import running


@pytest.fixture(scope="module")
def _bench(site, cluster, request):
    with running(site, cluster, request.path.stem) as bench:
        yield bench


@pytest.fixture
def bench(_bench):
    """A master for lock tests, which must leave all locks free."""
    yield _bench
    _bench.check()
