"""Roles, refusals and replaced credentials on a real secured node."""

# guarantee: roles-on-every-call, credentials-own-their-sessions

from __future__ import annotations

import logging
import os
import pickle
import shutil
import threading
from concurrent.futures import ThreadPoolExecutor

import pytest

from holdfast import AccessDenied, Client, stm
from holdfast.instance import Instance
from holdfast.persistence import BadUri, Object, StoreRefused, make_store
from tests.support.cluster import wait_until
from tests.support.fork import in_child
from tests.support.scale import scale
from tests.support.tls import credential_text, secret_of


@pytest.fixture
def file(secured, caplog, monkeypatch):
    """A credential for the namespace ``default``; its token must not be in any log."""
    monkeypatch.delenv("HOLDFAST_ENDPOINTS", raising=False)
    caplog.set_level(logging.DEBUG)
    path = secured.add_client("ci", "--namespace", "default")
    secret = secret_of(path)
    yield path
    assert not [one for one in caplog.get_records("call") if secret in one.getMessage()]
    assert secret not in (secured.directory / "n1.log").read_text()


def denial(call, *arguments):
    """The reason why a call is denied; None if it succeeds."""
    try:
        call(*arguments)
    except AccessDenied as error:
        denied = error
    else:
        return None
    assert "hfc1_" not in f"{denied!r} {pickle.dumps(denied)}"
    return denied.reason


def test_plain_text_is_refused(secured):
    client = Client(secured.direct)
    assert denial(client.state.get_object_id, "a", "A") == "TLS_REQUIRED"
    assert denial(client.watch) == "TLS_REQUIRED"


def test_client_is_kept_to_its_namespace(file):
    with Client(credential=file) as client:
        with client.locks.hold("job"), client.hold_lease("m", Instance.random(), 60, grace=30):
            other = client.in_namespace("other")
            assert denial(other.state.get_object_id, "a", "A") == "FORBIDDEN"
            assert denial(other.watch) == "FORBIDDEN"
            assert denial(list, other.state.export()) == "FORBIDDEN"
        assert client.state.get_object_id("a", "A")


def test_read_only_client_reads_everything(secured, file):
    with Client(credential=file) as client:
        client.state.set(client.state.get_object_id("a", "A"), "key", b"1")
    variable = stm.Store(credential=file).usevar("x")
    variable.set(1)
    variable.commit()
    with pytest.raises(BadUri, match="its namespace is empty"):
        make_store(f"holdfast+tls:///?credential={secured.credential}")
    saved = make_store(f"holdfast+tls:///?credential={file}").save(Object("Part", b"body"))

    reader = secured.add_client("reader", "--namespace", "default", "--read-only")
    with Client(credential=reader) as client:
        object_id = client.state.find_object_id("a", "A")
        assert client.state.get(object_id, "key").value == b"1"
        assert denial(client.state.set, object_id, "key", b"2") == "FORBIDDEN"
        assert denial(client.state.get_object_id, "a", "A") == "FORBIDDEN"
        store = stm.Store(client)
        assert store.usevar("x").value == 1
        assert store.transact(lambda tx: (tx.get("x"), tx.get("y"))) == (1, None)
    assert make_store(f"holdfast+tls:///?credential={reader}").load(saved).body == b"body"


def test_client_goes_on_when_its_file_is_right(secured, file, tmp_path):
    own = tmp_path / "own.credential"
    with Client(credential=own) as client:
        assert denial(client.cluster.members) == "BAD_CREDENTIAL"
        own.write_text(credential_text(endpoints=secured.direct))
        assert denial(client.cluster.members) == "UNTRUSTED"
        shutil.copy(secured.add_client("other", "--namespace", "other"), own)
        assert denial(client.state.get_object_id, "a", "A") == "FORBIDDEN"
        shutil.copy(file, own)
        wait_until(lambda: not denial(client.state.get_object_id, "a", "A"), "it may write")
        watch = client.watch()
        secured.run("clients", "remove", "ci")
        assert denial(watch.next) == "UNAUTHENTICATED"
        assert denial(client.state.get_object_id, "b", "B") == "UNAUTHENTICATED"
        shutil.copy(secured.add_client("next", "--namespace", "default"), own)
        assert client.state.get_object_id("b", "B")


def test_renewed_trust_needs_no_restart(secured, file, tmp_path):
    with Client(credential=file) as client:
        client.state.get_object_id("a", "A")
        secured.run("trust", "renew", str(tmp_path / "new"))
        wait_until(lambda: denial(client.cluster.members) == "UNTRUSTED", "the CA is replaced")
        shutil.copy(tmp_path / "new/ci.credential", file)
        assert client.state.get_object_id("b", "B")


def test_rotation_keeps_a_lock(secured, tmp_path, monkeypatch):
    for variable in ("HOLDFAST_NAMESPACE", "HOLDFAST_ENDPOINTS"):
        monkeypatch.delenv(variable, raising=False)
    file, new = secured.add_client("jobs", "--namespace", "jobs"), tmp_path / "new"
    with Client(credential=file) as client:
        with client.locks.hold("job"):
            secured.run("clients", "rotate", "jobs", "--file", str(new))
            shutil.copy(new, file)
            secured.run("clients", "rotate", "jobs", "--finish")
            assert client.state.get_object_id("a", "A")
            assert client.locks.get("job")
        # Only the owner of its lease can have released it.
        assert client.locks.get("job") is None


def test_store_reports_refusals_and_no_missing_objects(secured, file, monkeypatch):
    monkeypatch.setenv("HOLDFAST_CREDENTIAL", str(file))
    body = os.urandom(5 << 20)  # an upload
    saved = make_store("holdfast+tls:///default").save(Object("Part", body))
    assert make_store(f"holdfast+tls://{secured.direct[0]}").load(saved).body == body
    for uri, reason in {
        f"holdfast://{secured.direct[0]}": "TLS_REQUIRED",
        "holdfast+tls:///other": "FORBIDDEN",
        f"holdfast+tls:///?credential={file}.missing": "BAD_CREDENTIAL",
    }.items():
        with pytest.raises(StoreRefused) as refused:
            make_store(uri).load(saved)
        assert refused.value.reason == reason


# guarantee: fork-and-signal-safety
def test_children_connect_that_are_forked_during_handshakes(secured):
    has_ended = threading.Event()

    def connect():
        with secured.direct_client() as client:
            client.cluster.members()

    def keep_connecting():
        while not has_ended.is_set():
            connect()

    with ThreadPoolExecutor() as threads:
        connecting = threads.submit(keep_connecting)
        try:
            for _ in range(scale(300, 10)):
                assert in_child(connect) == 0
        finally:
            has_ended.set()
        connecting.result()


def test_join_line_in_place_of_a_file_is_not_repeated():
    secret = "c2VjcmV0-b2Yg_YSBsaW5l"
    with pytest.raises(AccessDenied) as denied:
        Client(credential=f"hfj1_{secret}").cluster.members()
    assert secret not in repr(denied.value)
