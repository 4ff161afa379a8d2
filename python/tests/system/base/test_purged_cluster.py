"""A program that outlives its cluster does not harm a new cluster on the same ports."""

# guarantee: exactly-once

from __future__ import annotations

import contextlib

from holdfast import OtherCluster
from tests.support.cluster import run_cluster

WRITES = 40


# Objects in both clusters have the same ids. Before level 2, sessions did too.
def test_program_goes_on_when_its_cluster_was_deleted_and_another_one_formed():
    with run_cluster() as cluster:
        survivor = cluster.client()
        old_id = survivor.state.get_object_id("survivor", "A")
        for nth in range(WRITES // 2):
            survivor.state.set(old_id, f"{nth}", b"old")
        old_session = survivor.engine.runtime.sessions._current
        cluster.replace()
        with cluster.client() as own, survivor:
            own_id = own.state.get_object_id("own", "A")
            assert own_id == old_id
            assert own.engine.runtime.sessions._current.cluster != old_session.cluster
            new_id = None
            for nth in range(WRITES):
                assert own.state.set(own_id, f"{nth}", b"own").written
                with contextlib.suppress(OtherCluster):
                    survivor.state.set(new_id or old_id, f"{nth}", b"survivor")
                if nth == WRITES // 2:
                    new_id = survivor.state.get_object_id("survivor", "A")
            assert {item.value for item in own.state.list_state(own_id)} == {b"own"}
            assert len(own.state.list_state(own_id)) == WRITES
            survived = own.state.list_state(new_id)
            assert {item.name for item in survived} == {f"{nth}" for nth in range(21, WRITES)}
            assert {item.value for item in survived} == {b"survivor"}
