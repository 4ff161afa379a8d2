"""A pair of masters that the tests of a file share."""

from __future__ import annotations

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
