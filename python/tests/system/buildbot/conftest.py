"""One installation of Buildbot, and database servers: PostgreSQL, and MariaDB at full scale."""

from __future__ import annotations

import contextlib

import pytest

from tests.support.buildbot.masters import Site
from tests.support.buildbot.overflows import _no_overflow  # noqa: F401 - fixture
from tests.support.buildbot.pair import repository  # noqa: F401 - fixture
from tests.support.scale import is_timed, scale

from .servers import MariaDB, PostgreSQL, running
from .shared.farm import Farm


@pytest.fixture(scope="session")
def site(tmp_path_factory):
    """The site that the masters run in. A timed run starts them as a user does."""
    made = Site(tmp_path_factory.mktemp("site"))
    with contextlib.nullcontext() if is_timed() else made.forking():
        yield made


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
def new_farm(site, server, cluster, tmp_path_factory):
    """Makes a farm, for a ``with`` statement."""
    return lambda cluster=cluster, **hosts: Farm(
        site, tmp_path_factory.mktemp("farm"), server, cluster, **hosts
    )
