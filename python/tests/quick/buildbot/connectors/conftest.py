"""Fixtures for all connector tests."""

from __future__ import annotations

from tests.quick.buildbot.connectors.databases import master, template  # noqa: F401 - fixtures
from tests.quick.buildbot.connectors.sql_database import empty, full  # noqa: F401 - fixtures
