"""The fixtures of the quick tier."""

from __future__ import annotations

from tests.quick.stm.conftest import (  # noqa: F401 - fixtures
    store,
    stores,
)
