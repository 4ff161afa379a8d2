"""The fixtures of the quick tier."""

from __future__ import annotations

from tests.quick.persistence.conftest import (  # noqa: F401 - fixtures
    open_cluster,
    open_files,
    open_store,
)
