"""One installation of Buildbot, and database servers: PostgreSQL, and MariaDB at full scale."""

from __future__ import annotations

import pytest

from tests.support.buildbot.overflows import _no_overflow  # noqa: F401 - fixture
from tests.support.buildbot.pair import repository, site  # noqa: F401 - fixtures
from tests.support.scale import scale

from .servers import MariaDB, PostgreSQL, running
from .shared.farm import Farm


@pytest.fixture(scope="session", params=scale([PostgreSQL, MariaDB], [PostgreSQL]))
def server(request):
    with running(request.param) as started:
        yield started


@pytest.fixture(scope="module")
def postgresql():
    """A server for the tests of one file, which may stop it or read its log."""
    with running(PostgreSQL) as started:
        yield started


@pytest.fixture(scope="module")
def new_farm(site, server, cluster, tmp_path_factory):  # noqa: F811
    """Makes a farm, for a ``with`` statement."""
    return lambda cluster=cluster, **hosts: Farm(
        site, tmp_path_factory.mktemp("farm"), server, cluster, **hosts
    )
