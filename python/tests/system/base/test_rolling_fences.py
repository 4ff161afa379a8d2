"""Writes under grants work at every stage of an upgrade from release 0.12.0, and apply once."""

# guarantee: fenced-writes

from __future__ import annotations

import contextlib
import threading

import pytest

from holdfast import Refused, StaleFence
from holdfast.commit import Step
from holdfast.transfer import ExpiringValueRow
from tests.quick.base.test_grants import ELSEWHERE, Commands
from tests.support.checkout import TARGET
from tests.support.cluster import QUICK_ELECTIONS, Cluster, run_cluster, wait_until
from tests.support.hidden import HiddenCluster
from tests.support.proxy import Flow
from tests.support.scale import HANG, NEVER
from tests.support.threads import begin

RELEASE = TARGET / "releases/0.12.0/holdfast"
pytestmark = pytest.mark.skipif(
    not RELEASE.is_file(), reason="scripts/dev/old-binaries --build makes release 0.12.0"
)


class Old(Cluster):
    program = RELEASE


class OldAndHidden(HiddenCluster):
    program = RELEASE


def is_refused(write):
    try:
        write()
    except StaleFence:
        return True
    return False


def test_each_stage_checks_what_it_can(monkeypatch):
    def add(client, key="other"):
        return client.state.add(object_id, key)

    def keep_adding():
        count = 0
        while not is_over.is_set():
            count += 1
            assert add(live, "n") == count
            is_over.wait(0.01)
        return count

    def check_level_6():
        assert is_refused(lambda: add(stale))
        # Only the innermost grant in the session counts, and no block does.
        add(hidden)
        add(daemon)
        too_new = [
            lambda: live.state.set(object_id, "key", b"1", expire=60),
            lambda: live.state.create(object_id, "key", b"1", expire=60),
            lambda: live.state.add(object_id, "key", expire=60),
            lambda: live.state.delete(object_id, "other", if_revision=1),
            lambda: live.state.import_rows([ExpiringValueRow(object_id, "key", b"1", 60)]),
            lambda: live.state.commit([Step.put(("a", "A"), "key", 1)]),
            lambda: client.state.with_fence(held.fence).import_rows([]),
        ]
        for write in too_new:
            with pytest.raises(Refused, match="upgrade all nodes first") as raised:
                write()
            assert raised.value.reason == "UPGRADE_PENDING"

    with run_cluster(3, QUICK_ELECTIONS, Old) as cluster, contextlib.ExitStack() as stack:
        monkeypatch.setenv("HOLDFAST_ENDPOINTS", cluster.text)
        client = stack.enter_context(cluster.client())
        object_id, commands = client.state.get_object_id("a", "A"), Commands(client, monkeypatch)
        held = client.locks.hold("explicit", ttl=NEVER)
        ended, lock = commands.grant("claim", is_live=False), commands.grant("lock", is_live=True)
        left = {**lock, "fence": "1", "session": ELSEWHERE}
        lists = [[lock], [lock, ended], [ended, lock], [left]]
        live, stale, hidden, daemon = (stack.enter_context(commands.enter(*one)) for one in lists)
        is_over = threading.Event()
        stack.callback(is_over.set)
        adding = begin(keep_adding)
        cluster.program = None
        for node in cluster.nodes:
            check_level_6()
            cluster.stop(node)
            cluster.up()
        wait_until(lambda: is_refused(lambda: add(hidden)), "the level has risen")
        add(daemon)
        is_over.set()
        assert adding.result(HANG) + 1 == add(live, "n")


def test_an_old_node_refuses_a_prefix_and_takes_an_update():
    with run_cluster(1, kind=Old) as cluster, cluster.client() as client:
        assert client.state.object("a", "A").update("key", str, 1) == "1"
        with pytest.raises(Refused, match="upgrade all nodes first"):
            client.state.list_state(client.state.get_object_id("a", "A"), prefix="other")


def test_a_write_falls_back_after_an_attempt_was_lost():
    def add():
        with client.locks.hold("job", ttl=NEVER):
            cluster.proxies.flow(up=Flow.HOLD)
            is_sending.set()
            return client.state.add(object_id, "n")

    with run_cluster(1, kind=OldAndHidden) as cluster, cluster.client() as client:
        object_id, is_sending = client.state.get_object_id("a", "A"), threading.Event()
        adding = begin(add)
        assert is_sending.wait(HANG)
        wait_until(cluster.proxies[0].holds_up, "the attempt is on its way")
        cluster.mend()
        assert adding.result(HANG) == 1
        assert client.state.add(object_id, "n") == 2
