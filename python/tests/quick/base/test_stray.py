"""A name with a stray character still works, and logs one warning."""

from __future__ import annotations

import pathlib

import pytest

from holdfast import Client
from holdfast._engine import stray
from holdfast.instance import Instance
from holdfast.persistence import FilesystemStore, make_store

pytestmark = pytest.mark.filterwarnings("error")


@pytest.fixture
def warned(caplog, monkeypatch):
    """Returns this test's warnings, without the explanation of a stray character."""
    monkeypatch.setattr(stray, "_warned", set())
    return lambda: [text.partition(" begins or ends with")[0] for text in caplog.messages]


def test_namespace_from_a_file_with_crlf(warned, monkeypatch):
    monkeypatch.setenv("HOLDFAST_NAMESPACE", "prod\r")
    for _ in range(2):
        with Client() as client:
            assert client.namespace == "prod\r"
            client.in_namespace("\ufeffci").in_namespace("a\tb ")
    assert warned() == [r"namespace 'prod\r'", r"namespace '\ufeffci'"]


def test_names_of_sources_masters_and_locks(warned, client):
    for _ in range(2):
        assert client.changesources.find_id("git\r") != client.changesources.find_id("git")
        client.masters.find_id("a\n")
        client.hold_lease("\ufeffb", Instance.random(), 60).close()
        client.locks.hold("job\r").release()
    assert warned() == [
        r"change source 'git\r'",
        r"master 'a\n'",
        r"master '\ufeffb'",
        r"lock 'job\r'",
    ]


@pytest.mark.parametrize(
    "uri",
    [
        pathlib.PurePosixPath("holdfast://a:1/jobs"),
        " holdfast://a:1/jobs",
        "\ufeffholdfast://a:1/jobs\r",
    ],
    ids=["pathlib", "blank", "mark"],
)
def test_path_that_resembles_a_cluster(warned, uri):
    assert all(isinstance(make_store(uri), FilesystemStore) for _ in range(2))
    advice = "names a local directory; for a cluster, write holdfast://a:1/jobs"
    assert warned() == [f"{str(uri)!r} {advice}"]


def test_uri_with_a_stray_character(warned):
    for uri in ("jobs\r", "holdfast://a:1/jobs\r", "./holdfast:/a", "holdfast://a:1/jobs"):
        make_store(uri)
    assert warned() == [r"store 'jobs\r'", r"namespace 'jobs\r'"]


def test_there_are_256_warnings_at_most(warned):
    for number in range(stray.WARNINGS_MAX + 1):
        stray.warn_of_stray("lock", f"{number}\r")
    assert len(warned()) == len(stray._warned) == 256
