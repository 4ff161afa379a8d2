"""The fixtures of the quick tier."""

from __future__ import annotations

from tests.quick.base.conftest import (  # noqa: F401 - fixtures
    cluster,
    electing_cluster,
    hidden_cluster,
    is_secured,
    object_id,
    pair,
    pytest_generate_tests,
)
