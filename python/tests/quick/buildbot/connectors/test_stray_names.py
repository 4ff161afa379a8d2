"""The plugin passes on names that the client would refuse."""

from __future__ import annotations

from types import SimpleNamespace

import pytest
from twisted.internet.defer import Deferred

from holdfast.buildbot.core.cluster import ClusterSettings
from holdfast.buildbot.locks.calls import LockCluster, Need
from tests.quick.buildbot.connectors.databases import Reactor

wait = Reactor.wait


@pytest.mark.usefixtures("master")  # It runs the reactor.
def test_names_reach_the_cluster_unchanged(cluster, client, namespace, tmp_path):
    settings = ClusterSettings(cluster.endpoints, f"{namespace} ", "m\r")
    plugin = LockCluster(settings, SimpleNamespace(reactor=None, basedir=str(tmp_path)))
    lease = wait(plugin.open_lease)
    wait(plugin.find_source_id, "git\n")
    wait(lambda: Deferred.fromCoroutine(plugin.hold(Need("db\r", 1, 1), "a", is_ahead=False)))
    seen = client.in_namespace(f"{namespace} ")
    assert [one.name for one in seen.masters.list_masters()] == ["m\r"]
    assert [one.name for one in seen.changesources.list_changesources()] == ["git\n"]
    assert [one.name for one in seen.locks.list_locks()] == ["db\r"]
    plugin.abandon(lease)
    plugin.end().result()
