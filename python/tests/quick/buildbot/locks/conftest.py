"""Whole masters, for the tests that run builds."""

from __future__ import annotations

from ..checkpoints.conftest import site  # noqa: F401 - fixture
