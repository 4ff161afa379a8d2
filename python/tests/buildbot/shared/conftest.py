"""Database servers. CI has PostgreSQL; a run at full scale adds MariaDB."""

from __future__ import annotations

import pytest

from tests.buildbot.servers import MariaDB, PostgreSQL, running
from tests.support.scale import scale

from .farm import Farm


@pytest.fixture(scope="session", params=scale([PostgreSQL, MariaDB], [PostgreSQL]))
def server(request):
    with running(request.param) as started:
        yield started


@pytest.fixture(scope="module")
def new_farm(site, server, cluster, tmp_path_factory):
    """Makes a farm, for a ``with`` statement."""
    return lambda cluster=cluster, **hosts: Farm(
        site, tmp_path_factory.mktemp("farm"), server, cluster, **hosts
    )
