"""Reporters with one default name count as one only if they report to the same place."""

from __future__ import annotations

import pytest

from tests.support.scale import HANG
from tests.system.buildbot.mocks import StatusServer


def build_on(farm, host):
    """Runs one build on a master."""
    revision = f"commit-{len(farm.column('SELECT id FROM builds'))}"
    idle = [one for one in farm.hosts if one is not host and one.is_running]
    for one in idle:
        one.stop_worker()
    host.start_worker()
    connected = "SELECT masterid FROM connected_workers"
    farm.wait(lambda: farm.column(connected) == [host.id], "only its worker is connected")
    host.hook(revision, "quick")
    farm.wait(lambda: farm.results(revision) == [0], f"{revision} is built")


@pytest.mark.timeout(10 * HANG)
def test_each_server_hears_of_all_builds(new_farm):
    with StatusServer() as first, StatusServer() as second:
        hosts = {"a": {"pushes_to": first.url}, "b": {"pushes_to": second.url}}
        with new_farm(**hosts) as farm:
            # Without their workers: Buildbot logs an error if one is stopped while it attaches.
            for host in [one.start() for one in farm.hosts]:
                host.wait_running()
            for host in farm.hosts:
                build_on(farm, host)
            farm.check()
        assert sorted(first.finished) == sorted(second.finished) == [1, 2]
