"""The calls of Patroni's store mean what they mean in its other stores."""

# guarantee: patroni-store-contract

from __future__ import annotations

import math
import os
import shutil
import socket
import subprocess
import sys
import threading
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import patroni
import pytest
from patroni.exceptions import DCSError, PatroniFatalException
from patroni.postgresql.mpp import get_mpp

from holdfast.patroni.keys import TTL_S_MAX
from holdfast.patroni.nodes import Nodes
from holdfast.patroni.senders import THREADS, Senders
from holdfast.patroni.store import Holdfast
from tests.support.cluster import wait_until
from tests.support.proxy import Flow, Proxy
from tests.support.scale import HANG, NEVER, lasting


@pytest.fixture
def member(cluster, namespace):
    made = []

    def make(name, **settings):
        where = {"scope": "a&b c+ü", "endpoints": cluster.text, "store_namespace": namespace}
        config = {"name": name, "ttl": NEVER, "retry_timeout": HANG, **where, **settings}
        made.append(Holdfast(config, get_mpp(config)))
        return made[-1]

    yield make
    for store in made:
        store.reset_cluster()


def members(store):
    return {one.name: one.data for one in store.get_cluster().members}


def test_one_member_initializes_and_one_leads(member):
    stores = [member(name) for name in "abcd"]
    with ThreadPoolExecutor(4) as threads:
        assert sum(threads.map(Holdfast.initialize, stores)) == 1
        assert sum(threads.map(Holdfast.acquire_leader_lock, stores)) == 1
    a = stores[0]
    assert a.get_cluster().initialize == ""
    assert a.initialize(create_new=False, sysid="7")
    assert a.get_cluster().initialize == "7"
    assert a.cancel_initialization()
    assert a.get_cluster().initialize is None


def test_leader_key_belongs_to_a_name(member):
    a, b = member("a", ttl=TTL_S_MAX + 1), member("b")
    assert a.acquire_leader_lock()
    seen = b.get_cluster()
    assert not b.update_leader(seen, None)
    assert not b.delete_leader(seen.leader)
    restarted = member("a")
    assert restarted.acquire_leader_lock()
    assert restarted.update_leader(seen, 42, failsafe={"a": "url"})
    now = b.get_cluster()
    assert (now.leader, now.status.last_lsn, now.failsafe) == (seen.leader, 42, {"a": "url"})
    assert b.take_leader()
    assert not a.update_leader(seen, None)
    assert not a.delete_leader(seen.leader)
    assert b.delete_leader(b.get_cluster().leader)
    assert a.update_leader(seen, None), "a leader takes its key again if that is free"


def test_keys_end_unless_the_loop_renews_them(member):
    a, b = member("a", ttl=lasting(1)), member("b", ttl=lasting(1))
    assert b.touch_member({"n": 1})
    [first] = b.get_cluster().members
    assert a.acquire_leader_lock()
    assert a.touch_member({"n": 2})
    wait_until(lambda: b.touch_member({"n": 1}) and "a" not in members(b), "a has ended")
    assert b.get_cluster().leader is None
    assert b.get_cluster().members == [first], "equal data is not written again"
    assert b.touch_member({"n": 3})
    assert list(b._keys().values()) == ["members/b"]
    assert a.touch_member({"n": 2})
    assert members(b) == {"a": {"n": 2}, "b": {"n": 3}}


def test_returning_member_never_shows_its_old_data(member):
    a = member("a")
    a.touch_member({"role": "primary"})
    keys = a._keys()
    keys.release("members/a", keys.holder("members/a"))
    keys.hold("members/a", "a", a.ttl)
    assert members(a) == {}


def test_writes_compare_versions(member):
    a = member("a")
    for write, field in ((a.set_config_value, "config"), (a.set_failover_value, "failover")):
        assert write('{"leader":"a"}')
        version = getattr(a.get_cluster(), field).version
        assert write('{"leader":"b"}', version)
        assert write('{"leader":"c"}', version) is False
    first = a.write_sync_state("a", ["b"], 0)
    second = a.write_sync_state("a", ["c"], 0, first.version)
    assert a.write_sync_state("a", ["d"], 0, first.version) is None
    assert not a.delete_sync_state(first.version)
    assert a.get_cluster().sync == second
    assert a.delete_sync_state(second.version)
    assert a.get_cluster().sync.is_empty


def abandon(store, write):
    """Lets a write time out. Returns a function that delivers it."""
    attempts = []

    def stall(_senders, _endpoint, _nodes, _seconds, send):
        attempts.append(send)
        patch.setattr("holdfast.patroni.nodes.monotonic", lambda: math.inf)
        raise TimeoutError

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(Senders, "send", stall)
        with pytest.raises(DCSError):
            write(store._keys())
    return lambda: attempts[0](timeout=HANG)


# guarantee: no-late-write
@pytest.mark.parametrize("is_late", [True, False])
@pytest.mark.parametrize("write", [lambda k: k.put("status", "old"), lambda k: k.delete("status")])
def test_abandoned_write_follows_no_later_one(member, write, is_late):
    a = member("a")
    # The second time, the value exists, and the later write changes nothing.
    for _ in range(2):
        deliver = abandon(a, write)
        if not is_late:
            deliver()
        assert a._write_status("new")
        deliver()
        assert a._keys().values()["status"].text == "new"


def test_abandoned_release_frees_no_renewed_leader_key(member):
    a, b = member("a"), member("b")
    assert a.acquire_leader_lock()
    holder = a._keys().holder("leader")
    deliver = abandon(a, lambda keys: keys.release("leader", holder))
    assert a.update_leader(a.get_cluster(), None)
    deliver()
    assert not b.acquire_leader_lock()


def test_removal_reads_all_pages_and_spares_other_scopes(member, monkeypatch):
    call = Nodes.call

    def in_small_pages(nodes, request, deadline, query, **options):
        limit = {"limit": 1} if request in ("GET locks", "GET state/keys") else {}
        return call(nodes, request, deadline, {**query, **limit}, **options)

    monkeypatch.setattr(Nodes, "call", in_small_pages)
    a, other = member("a", scope="db"), member("b", scope="db/2")
    for store in (a, other):
        assert store.acquire_leader_lock()
        assert store.touch_member({})
        assert store.set_history_value('[[1,2,"why"]]')
    assert a.delete_cluster()
    gone, kept = a.get_cluster(), other.get_cluster()
    assert (gone.leader, gone.members, gone.history) == (None, [], None)
    assert (kept.leader.name, len(kept.members), kept.history.lines) == ("b", 1, [[1, 2, "why"]])


def test_loop_wakes_for_leader_configuration_and_ttl(member):
    a, b = member("a"), member("b")
    for change in (
        a.acquire_leader_lock,
        lambda: a.set_config_value('{"ttl":20}'),
        lambda: a.delete_leader(a.get_cluster().leader),
        lambda: b.set_ttl(b.ttl + 1),
    ):
        b.get_cluster()
        assert not b.watch(None, 0.1)
        change()
        assert b.watch(None, HANG)


def test_write_whose_answer_is_lost_is_applied_once(member, cluster):
    with Proxy(cluster.direct[0]) as proxy, ThreadPoolExecutor(1) as threads:
        proxy.down = Flow.DROP
        result = threads.submit(member("a", endpoints=[proxy.address, *cluster.direct]).initialize)
        wait_until(lambda: member("b").get_cluster().initialize == "", "it is applied")
        proxy.cut()
        assert result.result() is True


def test_silent_node_is_passed_over(member, cluster):
    with Proxy(cluster.direct[0]) as proxy:
        proxy.up = Flow.DROP
        a = member("a", hosts=[proxy.address, *cluster.direct * 29])
        assert a.acquire_leader_lock()


def test_unreachable_store_is_not_a_lost_key(member, cluster, caplog):
    with Proxy(cluster.direct[0]) as proxy:
        a = member("a", endpoints=proxy.address)
        assert a.acquire_leader_lock()
        seen = a.get_cluster()
        proxy.up = Flow.DROP
        a.set_retry_timeout(0.2)
        for call in (a.get_cluster, a.acquire_leader_lock, lambda: a.update_leader(seen, 1)):
            with pytest.raises(DCSError):
                call()
        assert a.touch_member({}) is False
        assert a.write_sync_state("a", ["b"], 0) is None
        assert f"failed in Holdfast: {proxy.address}: " in caplog.text


def test_hung_name_server_ends_with_the_call(member, monkeypatch):
    has_ended = threading.Event()
    monkeypatch.setattr(socket, "getaddrinfo", lambda *_: has_ended.wait(HANG) and [])
    with pytest.raises(DCSError, match="no answer within"):
        member("a", endpoints="node.invalid:7480", retry_timeout=1).get_cluster()
    has_ended.set()


def test_no_thread_starts_after_the_store(member, monkeypatch):
    a, b = member("a"), member("b")
    monkeypatch.setattr(threading.Thread, "start", lambda _: pytest.fail("a thread starts"))
    for change in (a.acquire_leader_lock, lambda: a.set_config_value("{}")):
        b.get_cluster()
        assert not b.watch(None, 0.1)
        assert change()
        assert b.watch(None, HANG)


def test_hung_lookups_leave_senders_for_the_renewal():
    senders, has_ended = Senders(), threading.Event()

    def hang(endpoint, nodes):
        for _ in range(THREADS + 1):
            with pytest.raises(TimeoutError):
                senders.send(endpoint, nodes, 0.05, lambda **_: has_ended.wait(NEVER))

    # The REST API has used up its senders on the good node, and the loop its share on another.
    with ThreadPoolExecutor(1) as rest_api:
        rest_api.submit(hang, "good", 1).result()
    hang("hung", 2)
    assert senders.send("good", 2, HANG, lambda **_: "renewed") == "renewed"
    has_ended.set()
    assert senders.send("hung", 2, HANG, lambda **_: "renewed") == "renewed"


def test_credential_can_be_rotated_and_its_removal_is_not_a_lost_key(member, secured):
    file = secured.add_client("patroni", "--namespace", "databases")
    a = member("a", endpoints=None, store_namespace="", credential=str(file))
    assert a.acquire_leader_lock()
    seen = a.get_cluster()
    secured.run("clients", "rotate", "patroni", "--file", f"{file}.new")
    os.replace(f"{file}.new", file)
    secured.run("clients", "rotate", "patroni", "--finish")
    assert a.update_leader(seen, None)
    secured.run("clients", "remove", "patroni")
    with pytest.raises(DCSError, match="does not know this token"):
        a.update_leader(seen, None)
    with pytest.raises(DCSError, match=r"is secured.*set holdfast\.credential"):
        member("a", endpoints=secured.direct).get_cluster()


@pytest.mark.parametrize(
    ("settings", "error"),
    [
        ({"citus": {"group": 0, "database": "citus"}}, "Citus is not supported"),
        ({"endpoints": "http://a:7480"}, "not of the form host:port"),
        ({"endpoints": None}, "set credential to a file, or endpoints"),
        ({"credential": "missing"}, "cannot use the credential file"),
        ({"credential": 7}, "credential must be a string"),
    ],
)
def test_wrong_settings_are_refused(member, settings, error):
    with pytest.raises(PatroniFatalException, match=error):
        member("a", **settings)


def test_patronictl_finds_the_installed_store(member, cluster, namespace, tmp_path):
    copy = shutil.copytree(Path(patroni.__file__).parent, tmp_path / "patroni")
    section = f"{{endpoints: '{cluster.text}', store_namespace: {namespace}, typo: 1}}"
    (tmp_path / "p.yml").write_text(f"scope: db\nholdfast: {section}\n")
    member("a", scope="db").set_config_value('{"ttl":77}')
    install = ("-m", "holdfast.patroni", "install")
    show = ("-c", "from patroni.ctl import ctl; ctl()", "-c", "p.yml", "show-config")

    def run(arguments, code):
        command = [sys.executable, *arguments]
        done = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, timeout=HANG)
        assert done.returncode == code, done
        return done.stdout + done.stderr

    run(install, 0)
    run(install, 0)
    shown = run(show, 0)
    assert "ttl: 77" in shown
    assert "unknown setting holdfast.typo" in shown
    (copy / "version.py").write_text("__version__ = '3.0.2'")
    for command in (install, show):
        assert "Holdfast needs Patroni 4 or 5, but" in run(command, 1)
