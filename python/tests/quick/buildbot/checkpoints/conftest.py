"""An empty database of Buildbot."""

from ..connectors.databases import template  # noqa: F401 - fixture
