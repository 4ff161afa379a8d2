"""Objects on a cluster: requests, waits, and the state after faults."""

from __future__ import annotations

import os
import threading
import time
from concurrent.futures import ThreadPoolExecutor, wait

import pytest

from holdfast import Applied, Unavailable
from holdfast._engine import task
from holdfast._engine.engine import Engine
from holdfast._wire import calls
from holdfast._wire.cluster_pb2 import CloseSessionRequest
from holdfast._wire.objects_pb2 import AbandonUploadRequest
from holdfast.persistence import (
    ClusterStore,
    LoadError,
    Object,
    StoreRefused,
    StoreUnavailable,
    UnissuedId,
    UnsteadyTree,
    make_store,
)
from holdfast.persistence.cluster import load as loading
from holdfast.persistence.cluster import upload as uploading
from holdfast.persistence.cluster.location import WAIT
from holdfast.persistence.cluster.pieces import Queue
from holdfast.persistence.record import BODY_BYTES_MAX
from tests.quick.persistence.classes import Job
from tests.support.cluster import wait_until
from tests.support.proxy import Flow, Proxy
from tests.support.scale import bound, expiring, report, scale
from tests.support.threads import begin, repeating


@pytest.fixture
def sent(monkeypatch):
    """Records the names of the calls, in order."""
    names = []

    def counted(method):
        def call(self, rpc, *args, **kwargs):
            names.append(rpc.name)
            return method(self, rpc, *args, **kwargs)

        return call

    for name in ("write", "stream", "exchange"):
        monkeypatch.setattr(Engine, name, counted(getattr(Engine, name)))
    return names


def tree(depth, breadth):
    """Returns a root with the given number of levels below it, and of objects per level."""
    level = [Job("leaf") for _ in range(breadth)]
    for _ in range(depth - 1):
        level = [Job("node", *level) for _ in range(breadth)]
    return Job("root", *level)


def link_of(store):
    """Returns this process's link to a store."""
    return store._backend._links.get()


def only_these(store):
    """Restricts a store to the nodes in its URI."""
    link_of(store).engine.runtime.pool._add = lambda *_, **__: None


# guarantee: atomic-saves
def test_small_save_is_one_request_and_a_load_one_a_level(open_cluster, sent):
    store = open_cluster()
    store.save(Job("takes the first ids"))
    sent.clear()
    id_ = store.save(tree(4, 5))
    assert sent == ["SaveObjects"]
    sent.clear()
    assert open_cluster().load(id_).command == "root"
    assert sent == ["LoadObjects"] * 5
    # An object that is in use is not fetched again.
    first = store.load(id_)
    sent.clear()
    assert store.load(id_) is first
    assert sent == []


# guarantee: atomic-saves, bounded-resources
def test_level_of_more_than_a_request_may_ask_for(open_cluster, sent, monkeypatch):
    id_ = open_cluster().save(Job("root", *[Job(str(nth)) for nth in range(25)]))
    monkeypatch.setattr(loading, "_IDS_MAX", 10)
    sent.clear()
    assert [child.command for child in open_cluster().load(id_).children] == [*map(str, range(25))]
    assert sent == ["LoadObjects"] * 4


# guarantee: unique-object-ids
def test_reserved_ids_need_no_request(open_cluster, sent):
    store = open_cluster()
    store.reserve(1000)
    for _ in range(3):
        store.save(Job("", *[Job() for _ in range(300)]))
    assert sent == ["LeaseIds"] + ["SaveObjects"] * 3


# At and beyond the limits of one request.
# guarantee: atomic-saves, bounded-resources
@pytest.mark.parametrize(
    ("children", "body", "is_small"),
    [(1023, 0, True), (1024, 0, False), (1, (1 << 20) - 1000, True), (1, 1 << 20, False)],
)
def test_limits_of_one_request(open_cluster, sent, children, body, is_small):
    root = Object("R", bytes(body), children=[Object("C") for _ in range(children)])
    id_ = open_cluster().save(root)
    assert ("SaveObjects" in sent, "CommitUpload" in sent) == (is_small, not is_small)
    found = open_cluster().load(id_)
    assert (len(found.children), len(found.body)) == (children, body)


# guarantee: atomic-saves, bounded-resources
def test_large_object(open_cluster):
    body = os.urandom(scale(BODY_BYTES_MAX, BODY_BYTES_MAX // 8))
    began = time.monotonic()
    id_ = open_cluster().save(Object("Largest", body))
    saved = time.monotonic()
    assert open_cluster().load(id_).body == body
    loaded = time.monotonic()
    size = f"{len(body) >> 20} MiB"
    report(f"save of {size} from Python", f"{saved - began:.1f} s")
    report(f"load of {size} into Python", f"{loaded - saved:.1f} s")


# Staged pieces survive their streams.
# guarantee: atomic-saves
def test_upload_goes_on_after_its_stream_broke(cluster, namespace, sent):
    body = os.urandom(scale(32, 5) << 20)
    cuts = 0
    with Proxy(cluster.endpoints[0]) as proxy:
        store = ClusterStore(f"holdfast://{proxy.address}/{namespace}")
        only_these(store)
        saving = threading.Thread(target=store.save, args=(Object("Big", body),))
        proxy.hold_beyond = 3 << 20
        saving.start()
        while saving.is_alive():
            wait_until(lambda: proxy.up == Flow.HOLD or not saving.is_alive(), "the upload goes on")
            if saving.is_alive():
                proxy.cut()
                cuts += 1
                proxy.up, proxy.hold_beyond = Flow.PASS, proxy.bytes_up + (3 << 20)
        saving.join()
    assert cuts >= 1
    assert sent.count("Upload") > cuts
    assert sent.count("CommitUpload") == 1
    direct = ClusterStore(f"holdfast://{cluster.text}/{namespace}")
    (id_,) = direct.list()
    assert direct.load(id_).body == body


# A silent node does not stall an upload.
# guarantee: atomic-saves, unavailable-is-not-missing
def test_upload_goes_on_at_another_node(three_nodes, namespace, monkeypatch):
    monkeypatch.setattr(uploading, "_SILENCE_MAX", scale(uploading._SILENCE_MAX, 1.0))
    body = os.urandom(8 << 20)
    # The leader would be asked first.
    other = three_nodes.endpoints[three_nodes.followers()[0]]
    with Proxy(three_nodes.endpoints[0]) as proxy:
        uri = f"holdfast://{proxy.address}/{namespace}?peers={other}"
        store = ClusterStore(uri)
        only_these(store)
        store.save(Job("the first node is asked"))
        saving = threading.Thread(target=store.save, args=(Object("Big", body),))
        proxy.hold_beyond = 1 << 20
        saving.start()
        wait_until(lambda: proxy.up == Flow.HOLD, "the upload is on its way")
        proxy.down, proxy.up = Flow.HOLD, Flow.PASS
        saving.join(bound(20))
        assert not saving.is_alive()
    direct = ClusterStore(f"holdfast://{three_nodes.text}/{namespace}")
    (id_,) = direct.list(class_name="Big")
    assert direct.load(id_).body == body


def test_upload_that_lapsed_is_begun_anew(open_cluster, namespace, monkeypatch, sent):
    commit = uploading._Upload.commit

    def lapse(self):
        monkeypatch.setattr(uploading._Upload, "commit", commit)
        request = AbandonUploadRequest(namespace=f"{namespace}-store", upload_id=self._upload_id)
        assert self._link.write(calls.ABANDON_UPLOAD, request).abandoned
        commit(self)

    monkeypatch.setattr(uploading._Upload, "commit", lapse)
    id_ = open_cluster().save(Object("Big", bytes(2 << 20)))
    assert sent.count("CommitUpload") == 2
    assert len(open_cluster().load(id_).body) == 2 << 20


# An upload that is refused at the end leaves nothing in the cluster.
# guarantee: bounded-resources
def test_upload_that_is_refused_is_abandoned(open_cluster, sent):
    foreign = Object("Big", bytes(2 << 20))
    foreign.persistent_id = "9999999999999999"
    with pytest.raises(UnissuedId):
        open_cluster().save(foreign)
    assert sent[-1] == "AbandonUpload"


# Only the time without progress counts.
# guarantee: unavailable-is-not-missing
def test_slow_upload_is_not_given_up(open_cluster, monkeypatch):
    class Clock:
        """Advances by half of the wait each time it is read."""

        now = 0.0

        @classmethod
        def monotonic(cls):
            cls.now += WAIT / 2
            return cls.now

        @staticmethod
        def sleep(_):
            pass

    def send_one(self, queue):
        """Sends until one more piece is answered."""
        enough = queue.answered + 1

        def answer_one(number):
            if queue.answered == enough:
                raise Unavailable("cut")
            return Queue.answer(queue, number)

        queue.answer = answer_one
        send(self, queue)

    send = uploading._Upload._send
    monkeypatch.setattr(uploading._Upload, "_send", send_one)
    for module in ("clock", "time"):
        monkeypatch.setattr(uploading, module, Clock)
    body = os.urandom(5 << 20)
    id_ = open_cluster().save(Object("Big", body))
    assert Clock.now > 5 * WAIT
    assert open_cluster().load(id_).body == body


# guarantee: exactly-once
def test_expired_session_does_not_fail_a_save(open_cluster):
    store = open_cluster()
    store.save(Job("opens the session"))
    engine = link_of(store).engine
    session = task.start(engine.runtime.sessions.current(engine.until(None))).result()
    engine.read(calls.CLOSE_SESSION, CloseSessionRequest(session_id=session.id)).result()
    id_ = store.save(Job("in another session"))
    assert open_cluster().load(id_).command == "in another session"


def between_levels(monkeypatch, act):
    """Runs an action after each request of a load."""
    fetch = loading._fetch

    def disturbed(link, asked):
        level = fetch(link, asked)
        act(asked)
        return level

    monkeypatch.setattr(loading, "_fetch", disturbed)


# A load is consistent as of one revision.
# guarantee: atomic-saves
def test_tree_that_changes_while_it_is_loaded(open_cluster, monkeypatch):
    writer = open_cluster()
    child = Job("0")
    root = Job("0", child)
    id_ = writer.save(root)

    def rewrite(_):
        root.command = child.command = str(int(root.command) + 1)
        root.changed = child.changed = True
        writer.save(root)

    changes = []

    def rewrite_thrice(asked):
        if len(changes) < 3:
            changes.append(asked)
            rewrite(asked)

    with monkeypatch.context() as patched:
        between_levels(patched, rewrite_thrice)
        found = open_cluster().load(id_)
    assert found.command == found.children[0].command
    assert len(changes) == 3
    between_levels(monkeypatch, rewrite)
    with pytest.raises(UnsteadyTree, match=f"{id_}.*16 attempts"):
        open_cluster().load(id_)


# A child that is removed together with the reference to it is not reported as missing.
# guarantee: atomic-saves
def test_child_that_goes_while_it_is_loaded(open_cluster, monkeypatch):
    writer = open_cluster()
    root = Job("root", Job("child"))
    id_ = writer.save(root)

    def drop_child(_):
        while root.children:
            gone = root.children.pop()
            root.changed = True
            writer.save(root)
            writer.remove(gone.persistent_id)

    between_levels(monkeypatch, drop_child)
    assert open_cluster().load(id_).children == []


# guarantee: stores-from-uris
def test_nothing_is_sent_before_the_first_call():
    with Proxy("127.0.0.1:1") as proxy:
        store = make_store(f"holdfast://{proxy.address}/n?timeout_s=0.3")
        assert isinstance(store, ClusterStore)
        assert proxy.connections == 0
        with pytest.raises(StoreUnavailable):
            store.list()
        wait_until(lambda: proxy.connections > 0, "it has connected")


# guarantee: stores-from-uris, unavailable-is-not-missing
def test_cluster_that_is_not_there_is_named_and_never_a_load_error():
    timeout = expiring(0.3)
    acts = (
        lambda store: store.load("1000000000000000"),
        lambda store: store.save(Job("x")),
        lambda store: store.save(Object("Big", bytes(2 << 20))),
        lambda store: store.remove("1000000000000000"),
        lambda store: store.list(),
        lambda store: store.reserve(1),
    )

    def check(act):
        began = time.monotonic()
        with pytest.raises(StoreUnavailable, match=r"127\.0\.0\.1:1.*refused") as error:
            act(make_store(f"holdfast://127.0.0.1:1/n?timeout_s={timeout}"))
        assert not isinstance(error.value, LoadError)
        assert error.value.applied is Applied.NO
        assert timeout <= error.value.waited <= time.monotonic() - began < bound(2)

    with ThreadPoolExecutor(len(acts)) as threads:
        list(threads.map(check, acts))


# A save whose response is lost may have been applied, and the error says so.
# guarantee: three-outcomes
def test_save_without_an_answer_is_unknown(cluster, namespace):
    with Proxy(cluster.endpoints[0]) as proxy:
        store = ClusterStore(f"holdfast://{proxy.address}/{namespace}")
        only_these(store)
        job = Job("x")
        store.save(job)
        proxy.down = Flow.DROP
        link_of(store).engine.deadline = expiring(1.0)
        with pytest.raises(StoreUnavailable) as error:
            store.save(job)
        assert error.value.applied is Applied.UNKNOWN
        # The steps before a save change nothing visible.
        with pytest.raises(StoreUnavailable) as error:
            store.reserve(3)
        assert error.value.applied is Applied.NO


# guarantee: checked-input
def test_refusal_names_what_is_wrong(cluster):
    store = ClusterStore(f"holdfast://{cluster.text}/{'n' * 1025}")
    with pytest.raises(StoreRefused, match="1,025"):
        store.save(Job("x"))


# guarantee: unavailable-is-not-missing
def test_outage_is_waited_for(faulty_cluster, namespace):
    store = ClusterStore(f"holdfast://{faulty_cluster.text}/{namespace}")
    id_ = store.save(Job("root", *[Job(str(nth)) for nth in range(100)]))
    faulty_cluster.stop()
    loader = begin(ClusterStore(f"holdfast://{faulty_cluster.text}/{namespace}").load, id_)
    assert not wait([loader], scale(20, 1)).done, loader.result()
    faulty_cluster.up()
    found = loader.result(bound(5))
    assert len(found.children) == 100
    store.save(found)


# Nothing is lost or torn when leaders die under large saves.
# guarantee: atomic-saves, leader-failover
def test_saves_go_on_when_the_leader_dies(faulty_cluster, namespace):
    uri = f"holdfast://{faulty_cluster.text}/{namespace}"
    bodies = {}
    one, other = ClusterStore(uri), ClusterStore(uri)

    def save(store):
        body = os.urandom(scale(3 << 20, 5 << 18))
        bodies[store.save(Object("Big", body, children=[Object("C") for _ in range(9)]))] = body

    with repeating(lambda: save(one)), repeating(lambda: save(other)):
        for _ in range(scale(5, 1)):
            before = len(bodies)
            wait_until(lambda before=before: len(bodies) > before, "saves go on", bound(10))
            leader = faulty_cluster.leader()
            faulty_cluster.kill(leader)
            before = len(bodies)
            wait_until(lambda before=before: len(bodies) > before + 3, "saves go on", bound(10))
            faulty_cluster.up()
    store = ClusterStore(uri)
    assert store.list(class_name="Big") == sorted(bodies)
    for id_, body in bodies.items():
        found = store.load(id_)
        assert (found.body == body, len(found.children)) == (True, 9)


# The command line reads and writes the same objects.
# guarantee: unique-object-ids, store-operations
def test_command_line_reads_and_writes_the_same(cluster, namespace, open_cluster, tmp_path):
    store = open_cluster()
    id_ = store.save(Object("Report", b"from Python", metadata={"state": "NEW"}))
    where = ("--namespace", f"{namespace}-store")
    assert cluster.run("object", "load", id_, *where) == "from Python"
    file = tmp_path / "file"
    file.write_bytes(b"from a shell")
    arguments = ("--class", "Report", "--meta", "state=DONE", *where)
    saved = cluster.run("object", "save", str(file), *arguments).strip()
    assert store.list(class_name="Report") == [id_, saved]
    found = store.load(saved)
    assert (found.body, found.metadata) == (b"from a shell", {"state": "DONE"})


# guarantee: store-operations
def test_long_lists_come_in_order(open_cluster):
    store = open_cluster()
    count = scale(20_000, 3_000)
    store.reserve(count)
    children = [Object("Item", metadata={"odd": str(nth % 2)}) for nth in range(count)]
    store.save(Object("Root", children=children))
    ids = store.list(class_name="Item")
    assert ids == sorted({child.persistent_id for child in children})
    assert list(store.ids(odd="1")) == ids[1::2]
