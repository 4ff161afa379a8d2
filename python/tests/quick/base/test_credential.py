"""Credential files and handshakes, on mock servers: which servers receive the token."""

# guarantee: no-leaked-secrets

from __future__ import annotations

import contextlib
import logging
import os
import pickle
import socket
import ssl
from concurrent.futures import ThreadPoolExecutor

import pytest
from h2.events import RequestReceived

from holdfast import AccessDenied, Client, NotApplied, Unavailable
from holdfast._engine import rpc
from holdfast._engine.credential import FILE_BYTES_MAX, Credential
from holdfast._wire import calls
from holdfast._wire.cluster_pb2 import StatusRequest
from holdfast.persistence import BadUri, make_store
from holdfast.persistence.cluster.location import Location
from holdfast.persistence.uri import Uri
from tests.support.peer import Peer, connected
from tests.support.scale import HANG, expiring
from tests.support.tls import TOKEN, credential_text, server_context


@pytest.fixture
def node():
    with socket.create_server(("127.0.0.1", 0)) as listener:
        listener.settimeout(HANG)
        yield listener


@pytest.fixture
def file(node, tmp_path, monkeypatch):
    """A credential for ``node``, which gets ample time to answer."""
    monkeypatch.setattr("holdfast._engine.endpoint.CONNECT_SECONDS", HANG)
    monkeypatch.delenv("HOLDFAST_ENDPOINTS", raising=False)
    path = tmp_path / "ci.credential"
    path.write_text(credential_text(endpoints=[f"127.0.0.1:{node.getsockname()[1]}"]))
    return path


def check_no_token(error):
    while error is not None:
        assert TOKEN[5:-1] not in f"{error} {error!r} {vars(error)} {pickle.dumps(error)}"
        assert error.__cause__ is not error
        error = error.__cause__ or error.__context__


def test_file_may_come_from_another_editor_or_release(file):
    text = "\ufeff" + credential_text(later=1).replace("\n", "\r\n")
    file.write_bytes(text.encode().ljust(FILE_BYTES_MAX))
    credential = Credential.read(str(file))
    assert credential.token == TOKEN
    assert TOKEN not in repr(credential)


MALFORMED = {
    "cut": (credential_text()[:-2], "not a JSON object"),
    "latin": (credential_text() + "\xff", "not a JSON object"),
    "deep": ("[" * 60_000, "not a JSON object"),
    "long": (credential_text().ljust(FILE_BYTES_MAX + 1), "longer than 65,536 bytes"),
    "schema": (credential_text(schema=TOKEN), "its schema is not"),
    "endpoints": (credential_text(endpoints=TOKEN), "not a list"),
    "ca": (credential_text(ca=TOKEN), "not a certificate"),
    "no-ca": (credential_text(ca=""), "not a certificate"),
    "newline": (credential_text(token=TOKEN + "\n"), "token is malformed"),
    "short": (credential_text(token=TOKEN[:-1]), "token is malformed"),
}


@pytest.mark.parametrize("case", MALFORMED)
def test_malformed_file_is_named_by_the_first_call(file, case):
    text, said = MALFORMED[case]
    client = Client(Credential.read(str(file)).endpoints, credential=file)
    file.write_text(text, "latin-1")
    with pytest.raises(AccessDenied, match=said) as denied:
        client.state.set(1, "key", b"1")
    assert (denied.value.reason, denied.value.fields) == ("BAD_CREDENTIAL", {"path": str(file)})
    check_no_token(denied.value)


def test_missing_file_and_pipe_are_refused(file):
    file.unlink()
    client = Client(credential=file)
    with pytest.raises(AccessDenied, match="No such file"):
        client.watch()
    os.mkfifo(file)
    with pytest.raises(AccessDenied, match="not a regular file"):
        client.state.get(1, "key")


@pytest.mark.parametrize("secret", [TOKEN, TOKEN[:-1], credential_text()], ids=len)
def test_secret_in_place_of_a_path_is_not_repeated(secret):
    client = Client(credential=secret)
    assert TOKEN[5:-1].encode() not in pickle.dumps(client)
    with pytest.raises(AccessDenied, match="must be the path") as denied:
        client.state.get(1, "key")
    check_no_token(denied.value)
    for scheme, said in (("holdfast+tls", "must be the path"), ("holdfast", "needs TLS")):
        with pytest.raises(BadUri, match=said) as bad:
            make_store(f"{scheme}://a:1/jobs?credential={secret}")
        check_no_token(bad.value)
    with pytest.raises(Unavailable, match="not of the form") as unavailable:
        Client(secret).state.get(1, "key")
    check_no_token(unavailable.value)


def test_arguments_come_before_the_environment_and_the_file(file, monkeypatch):
    monkeypatch.chdir(file.parent)
    monkeypatch.setenv("HOLDFAST_CREDENTIAL", file.name)
    assert (Client().engine.credential, Client().engine.endpoints) == (str(file), ())
    monkeypatch.setenv("HOLDFAST_ENDPOINTS", "a:1")
    assert Client().engine.endpoints == ("a:1",)
    engine = Client("b:2", credential="/other").engine
    assert (engine.credential, engine.endpoints) == ("/other", ("b:2",))


def test_only_namespace_of_the_file_comes_last(file, monkeypatch):
    monkeypatch.delenv("HOLDFAST_NAMESPACE", raising=False)
    assert Client(credential=file).namespace == "default"
    file.write_text(credential_text(namespace="jobs"))
    assert Client(credential=file).namespace == "jobs"
    assert Client(credential=file, namespace="default").namespace == "default"
    for path, namespace in {"": "jobs", "default": "default"}.items():
        uri = Uri.parse(f"holdfast+tls:///{path}?credential={file}")
        assert Location.of(uri).namespace == namespace
    monkeypatch.setenv("HOLDFAST_NAMESPACE", "named")
    assert Client(credential=file).namespace == "named"


def test_trusted_node_gets_the_token(node, file):
    with Client(credential=file, deadline=HANG) as client:
        asking = client.engine.read(calls.STATUS, StatusRequest())
        with server_context().wrap_socket(node.accept()[0], server_side=True) as sock:
            assert (sock.version(), sock.selected_alpn_protocol()) == ("TLSv1.3", "h2")
            headers = dict(Peer(sock).await_event(RequestReceived).headers)
            asking.cancel()
    assert (headers[":scheme"], headers["authorization"]) == ("https", f"Bearer {TOKEN}")


@pytest.mark.parametrize(
    ("certificate", "version", "said"),
    [
        ("foreign", ssl.TLSVersion.TLSv1_3, "not valid under the CA"),
        ("misnamed", ssl.TLSVersion.TLSv1_3, "not valid for 'holdfast.internal'"),
        ("node", ssl.TLSVersion.TLSv1_2, "does not speak TLS 1.3"),
    ],
)
def test_untrusted_node_gets_nothing(node, file, certificate, version, said):
    context = server_context(certificate)
    context.maximum_version = version
    with ThreadPoolExecutor() as threads:
        writing = threads.submit(Client(credential=file).state.set, 1, "key", b"1")
        with pytest.raises(ssl.SSLError):
            context.wrap_socket(node.accept()[0], server_side=True)
        with pytest.raises(AccessDenied, match=said) as denied:
            writing.result()
    assert denied.value.reason == "UNTRUSTED"


def test_plain_cluster_is_not_trusted(cluster, file):
    client = cluster.client(credential=file)
    for call in (
        client.watch,
        client.cluster.members,
        lambda: client.cluster.status(cluster.endpoints[0]),
        lambda: client.engine.exchange(calls.UPLOAD).result(),
    ):
        with pytest.raises(AccessDenied, match="does not speak TLS"):
            call()


# The silent node may belong to the right cluster.
# guarantee: three-outcomes
def test_one_untrusted_node_is_no_refusal(cluster, file):
    endpoints = [cluster.endpoints[0], *Credential.read(str(file)).endpoints]
    client = Client(endpoints, credential=file, deadline=expiring(0.5))
    with pytest.raises(NotApplied):
        client.state.set(1, "key", b"1")


@pytest.mark.parametrize("said", ["TLS has failed", "closed by the node"])
def test_end_of_tls_leaves_calls_undecided(said, caplog):
    with contextlib.closing(connected(is_secured=True)) as pair:
        with caplog.at_level(logging.DEBUG):
            call = rpc.unary(pair.connection, rpc.Headers("a:1", "test").block("/a", None), b"")
        assert "authorization" not in caplog.text
        pair.peer.await_requests(1)
        if said == "TLS has failed":
            os.write(pair.peer._sock.fileno(), b"\x17\x03\x03\x00\x20" + bytes(32))
        else:
            with contextlib.suppress(OSError):
                pair.peer._sock.unwrap()
        with pytest.raises(rpc.Status, match=said) as failed:
            call.result(HANG)
        assert failed.value.is_sent
