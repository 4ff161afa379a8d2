"""A client sends a cluster only what its feature level covers, through an upgrade and a restore."""

from __future__ import annotations

import pytest

from holdfast import Refused
from holdfast._engine import level, pipeline, task
from holdfast._engine.deadline import Deadline
from holdfast.commit import Step
from tests.support.checkout import TARGET
from tests.support.cluster import Cluster, run_cluster, wait_until, wait_until_disconnected
from tests.support.scale import HANG, NEVER

RELEASE = TARGET / "releases/0.13.0/holdfast"
A = ("a", "A")


class Old(Cluster):
    program = RELEASE


@pytest.fixture
def sent(monkeypatch):
    """The piped calls on values, as `Service/Method`, each with the level that it has named."""
    found, call = [], pipeline.Pipeline.call

    def noting(self, path, seconds, request, cluster, needed):
        if "State" in path.rpartition("/")[2]:
            found.append((path.rpartition(".")[2], needed))
        return call(self, path, seconds, request, cluster, needed)

    monkeypatch.setattr(pipeline.Pipeline, "call", noting)
    return found


def is_pending(write):
    with pytest.raises(Refused, match="upgrade all nodes first") as raised:
        write()
    return raised.value.reason == "UPGRADE_PENDING"


@pytest.mark.skipif(not RELEASE.is_file(), reason="scripts/dev/old-binaries --build makes 0.13.0")
@pytest.mark.usefixtures("no_copies")
def test_the_client_follows_the_level_of_its_cluster(sent):
    def has_level_8():
        return task.start(client.engine.runtime.has_level(8, Deadline(HANG))).result(HANG)

    def check_level_7():
        values = client.state.object(*A)
        values.set("key", 1, expire=NEVER)
        sent.clear()
        values.set("key", 1, expire="keep")
        values.set("key", 1, expire=NEVER)
        assert is_pending(lambda: client.state.commit([Step.add(A, "key")]))
        assert is_pending(lambda: client.state.commit([Step.put(A, "key", 2, expire="keep")]))
        assert is_pending(lambda: values.delete_prefix("k"))
        assert sent == [("State/SetState", 0), ("Strict/SetState", 0)]
        assert is_pending(values.mirror)
        assert not has_level_8()

    with run_cluster(1, kind=Old) as cluster, cluster.client() as client:
        check_level_7()
        cluster.stop()
        cluster.program = None
        cluster.up()
        wait_until(has_level_8, "the level has risen")
        sent.clear()
        client.state.object(*A).set("key", 1, expire=NEVER)
        assert client.state.commit([Step.add(A, "key")]).sums == [2]
        assert sent == [("State/SetState", 0), ("State/CommitState", 8)]
        with cluster.client() as new:
            assert new.state.commit([Step.add(A, "key")]).sums == [3]

        cluster.program = RELEASE
        cluster.replace()
        wait_until_disconnected(client)
        check_level_7()


@pytest.mark.parametrize("size", [1, 100_000], ids=["piped", "by itself"])
def test_a_request_names_its_level_to_the_node(client, monkeypatch, size):
    values = client.state.object(*A)
    values.set("key", 0)
    monkeypatch.setattr(level, "needed", lambda request: 99 * hasattr(request, "value"))
    monkeypatch.setattr(level.Levels, "of", lambda *_: 99)
    assert is_pending(lambda: values.set("key", "x" * size))
    assert values.get("key") == 0
