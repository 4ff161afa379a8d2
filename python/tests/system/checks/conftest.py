"""The small checkout of the quick tier."""

from __future__ import annotations

from tests.quick.checks.conftest import checkout  # noqa: F401 - fixtures
